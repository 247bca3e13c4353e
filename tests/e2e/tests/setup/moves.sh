# Runs docs/operate/hosts.md as printed, on hosts that start with the tarball and mix IPv4 and IPv6.
. "$(dirname "$0")/lib.sh"

root() { on "$1" ". /etc/etcd/root.env; $2"; }
binary() { on "$1" 'readlink /proc/$(systemctl show etcd --property MainPID --value)/exe'; }
invite() { on 1 'etcdctl setup invite --output cluster.join' > output; share cluster.join; }
join() { on "$1" "etcdctl setup join cluster.join --address $2" < key; }
install_package() { on "$1" 'dpkg --no-triggers --force-unsafe-io -i /run/dist/mainstay-etcd_*.deb'; }

for n in 1 2 3; do on $n 'dpkg -x /run/dist/mainstay-etcd_*.deb tree; install tree/usr/bin/* /usr/local/bin; rm -r tree'; done
on 1 'etcdctl setup init --address 10.0.0.1 --extra-address lb.example.com'
root 1 'etcdctl put key value'
invite
fails 'add-extra-address fd00::1' join 2 'fd00::2 --extra-address 10.0.0.2'
on 1 "$(grep -o 'sudo etcdctl.*' failure)"
join 2 'fd00::2 --extra-address 10.0.0.2'
on 2 'etcdctl setup change-address --address 10.0.0.2'
join 3 10.0.0.3

install_package 2 | grep 'now runs /usr/bin/etcd'
check test "$(binary 2)" = /usr/bin/etcd
on 2 'rm /usr/local/bin/etcd*; systemctl start etcd-certs; systemctl is-enabled etcd'

process() { on 1 'systemctl show etcd --property MainPID'; }
before=$(process)
run_page operate/hosts.md
check test "$(process)" != "$before"
for n in 1 2; do on $n 'etcdctl certs check --address etcd.example.com'; done
for unit in etcd etcd-certs.timer; do for state in enabled active; do check not on 3 "systemctl is-$state $unit"; done; done
install_package 3
check not on 3 'systemctl is-active etcd || systemctl is-enabled etcd'
invite
join 3 '10.0.0.13 --move-existing-data' | grep 'tolerates 1 failure'

echo 'A running member moves while its host has both addresses.'
on 3 'ip address add 10.0.0.23/24 dev eth0; etcdctl setup change-address --address 10.0.0.23' | grep 'tolerates 1 failure'

echo 'A removed host without data stays out.'
id=$(root 1 'etcdctl member list' | grep 10.0.0.23 | cut -d, -f1)
eventually root 1 "etcdctl member remove $id"
on 3 'systemctl stop etcd; rm -r /var/lib/etcd/default/member; systemctl start --no-block etcd'
eventually on 3 'journalctl -u etcd | grep "no running member responds"'
check test "$(root 1 'etcdctl member list' | wc -l)" = 2
on 3 'systemctl stop etcd; etcdctl setup leave'

echo 'An upgrade without quorum ends.'
on 1 'systemctl stop etcd'
install_package 2 | grep 'keeps starting'
on 1 'systemctl start etcd'
eventually root 2 'etcdctl get key | grep value'
