# Functions for the hidden commands of docs/migrate/moving.md. The test sets RELEASE and UPSTREAM_ETCD.
UPSTREAM=http://127.0.0.1:12379
MEMBERS=127.0.0.1:12379,127.0.0.1:22379,127.0.0.1:32379
members=()

# start_member NUMBER BINARY [FLAG...]
start_member() {
  local client=http://127.0.0.1:${1}2379 peer=http://127.0.0.1:${1}2380
  "${@:2}" --name "m$1" --listen-client-urls "$client" --advertise-client-urls "$client" \
    --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" \
    --initial-cluster m1=http://127.0.0.1:12380,m2=http://127.0.0.1:22380,m3=http://127.0.0.1:32380 >> background.log 2>&1 &
  members[$1]=$!
}

# Starts three members, with a history that has a deletion, a compaction and a lease.
start_upstream_cluster() {
  local -x ETCDCTL_ENDPOINTS=$MEMBERS
  local number
  for number in 1 2 3; do start_member "$number" "$UPSTREAM_ETCD"; done
  ready
  for number in 1 2 3 4; do etcdctl put "k$((number % 3))" "$number"; done
  etcdctl del k2
  etcdctl compact 4 --physical
  etcdctl put leased 1 --lease "$(etcdctl lease grant 600 | cut -d ' ' -f 2)"
}

# same_hash REVISION ENDPOINTS
same_hash() {
  ETCDCTL_ENDPOINTS=$2 etcdctl endpoint hashkv --rev "$1" > hashes
  test "$(cut -d , -f 2 hashes | uniq | wc -l)" = 1
}

replace_a_follower_and_return() {
  local -x ETCDCTL_ENDPOINTS=$MEMBERS
  local number server
  number=$(etcdctl endpoint status -w fields | awk '/"MemberID"/ { id = $3 } /"Leader"/ { n++; if (id "" != $3) last = n } END { print last }')
  for server in "etcd --emulated-version $RELEASE" "$UPSTREAM_ETCD"; do
    etcdctl doctor --can-stop "m$number" --wait
    stop "${members[number]}"
    start_member "$number" $server
    ready
    ETCDCTL_ENDPOINTS=127.0.0.1:${number}2379 etcdctl put server "$server"
    ready
    same_hash 0 "$MEMBERS"
  done
}
