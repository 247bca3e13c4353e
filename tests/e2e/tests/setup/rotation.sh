# A rotation with running clients, a host that is down, and a client that is forgotten. Then a client's key leaks.
. "$(dirname "$0")/lib.sh"

invite() { etcdctl setup invite --dir m1 --output "$1" --key-file "$1.key" "${@:2}"; }
join() { etcdctl setup join "$2" --key-file "$2.key" --no-start --dir "m$1" --address "127.0.0.$1" "${@:3}"; }
rotate() { etcdctl certs rotate-ca "$2" --dir "m$1" "${@:3}"; }
has_voters() { etcdctl certs renew --dir "$1" | grep "has $2 voters and"; }
get() { curl -fsS --noproxy '*' --cacert "$1/ca.crt" --cert "$1/client.crt" --key "$1/client.key" "https://127.0.0.$2:2379/version"; }
says() { { "${@:2}" 2>&1 || true; } | tee said && grep -e "$1" said; }
# Upstream's etcdctl is a Go program, which reads its CA file only once.
watcher=${UPSTREAM_ETCD:-etcd}ctl
watch() {
  (. "$1/client.env"; ETCDCTL_ENDPOINTS=https://127.0.0.1:2379 exec "$watcher" watch /app/key) > "$1.seen" 2>&1 &
  echo $! > "$1.pid"
}
sees() { with m1/root.env put /app/key "$2" && grep -x "$2" "$1.seen"; }

etcdctl setup init --no-start --dir m1 --address 127.0.0.1
serve m1
eventually with m1/root.env put key value
invite second --member-address 127.0.0.2
invite first
join 2 second
serve m2
eventually has_voters m1 2
eventually join 3 first
serve m3
for n in 1 2 3; do eventually has_voters m$n 3; done
etcdctl certs issue --dir m1 --user app --output app > advice
(. m1/root.env; grep '^  etcdctl' advice | bash -e)
etcdctl certs issue --dir m3 --user nightly --output nightly
get nightly 2
watch app
eventually sees app before

fails 'no rotation is in progress' rotate 1 status
fails 'does not have the CA before' rotate 1 reopen
kill_member m3
says 'Restart every client' rotate 1 start --output new.ca --key-file new.key
fails '127.0.0.2 is running' rotate 1 finish --yes --force
check grep '127.0.0.3 is down' failure
says '"nightly" from 127.0.0.1 last used' rotate 1 status
kill_member m2
fails 'not a quorum' rotate 1 finish --yes --force
serve m2
eventually fails 'has not applied' rotate 2 finish --yes
rotate 2 apply new.ca --key-file new.key
eventually fails 'with --force' rotate 1 finish --yes
fails '"app" from 127.0.0.1 is connected' rotate 2 finish --force < /dev/null

says 'Restart every client' etcdctl certs issue --dir m1 --user app --output app
says '"app" from 127.0.0.1 is connected' rotate 1 status
kill_member app
watch app
eventually sees app during
eventually not says '"app"' rotate 1 status

# The second host has no CA key.
for _ in 1 2; do
  for n in 1 2; do rotate $n finish --yes --force; done
  for n in 1 2; do
    check not get nightly $n
    for _ in 1 2; do rotate $n reopen; done
    etcdctl certs renew --dir m$n
    check get nightly $n
  done
done
for n in 1 2; do rotate $n finish --yes --force; done

# The third host returns without the rotation's file.
serve m3
eventually says 'rotate-ca' with m1/root.env doctor
check not grep 'member remove' said
kill_member m3
invite later
cp m3/ca.crt missed.crt
join 3 later --dry-run
check cmp m3/ca.crt missed.crt
says 'missed a rotation' join 3 later
check cmp m3/private/ca.key m1/private/ca.key
check test -s m3/data/member/snap/db
join 3 first || true
check cmp m3/ca.crt m1/ca.crt
serve m3
eventually with m3/root.env endpoint health --cluster
kill_member m1
serve m1
eventually sees app after

# The commands of the manual, on a copy of the client's key.
cp -r app leaked
sed -i "s|$PWD/app/|$PWD/leaked/|" leaked/client.env
watch leaked
eventually sees leaked known
sed -n '/^## After a leak/,/^## Keep/p' "$repository/docs/operate/certificates.md" | sed -n '/^```sh/,/^```$/{/^```/!p}' |
  sed 's|/etc/etcd|m1|; s|certs issue|& --dir m1|' | bash -e
with app-2/client.env put /app/key secret
eventually grep 'canceled' leaked.seen
check not grep secret leaked.seen
fails 'permission denied' with leaked/client.env get /app/key

# Another rotation rejects the leaked certificate. This time, the host without the key misses it.
rotate 1 start --output next.ca --key-file next.key
fails 'has not applied' etcdctl setup invite --dir m3 --output early --key-file early.key
eventually says 'invitation has only the old CA' join 4 later --dry-run
rotate 3 apply next.ca --key-file next.key
kill_member m2
for n in 1 3; do rotate $n finish --yes --force; done
for n in 1 3; do check not get leaked $n; done
invite last --member-address 127.0.0.2
join 2 last
check test ! -e m2/private/ca.key
serve m2
eventually with m2/root.env endpoint health --cluster

# The host that created the cluster returns in the same way.
rotate 3 start --output third.ca --key-file third.key
rotate 2 apply third.ca --key-file third.key
kill_member m1
for n in 3 2; do eventually rotate $n finish --yes --force; done
etcdctl setup invite --dir m3 --output back --key-file back.key
says 'missed a rotation' join 1 back
check test -s m1/data/member/snap/db
serve m1
eventually with m1/root.env endpoint health --cluster

# A host that leaves during a rotation has the new CA.
rotate 1 start --output open.ca --key-file open.key
for n in 2 3; do rotate $n apply open.ca --key-file open.key; done
eventually says 'Then start another' etcdctl setup leave --dir m3
says 'keeps its access' rotate 1 start --output again.ca --key-file again.key
