# Runs docs/deploy/production.md and docs/operate/certificates.md as printed, and then replaces the first host.
. "$(dirname "$0")/lib.sh"

for n in 1 2 3; do on $n 'ln -s /run/dist/mainstay-etcd_*.deb .'; done
run_page deploy/production.md
# A restore by hand changes the cluster ID, which must not make a repeated join look like another setup.
share backups
for n in 1 2 3; do on $n 'systemctl stop etcd'; done
for n in 1 2 3; do
  on $n '. /etc/etcd/etcd.env; rm -r "$ETCD_DATA_DIR"
    etcdctl backup restore backups --data-dir "$ETCD_DATA_DIR" --initial-cluster-token restored --name "$ETCD_NAME" \
      --initial-advertise-peer-urls "$ETCD_INITIAL_ADVERTISE_PEER_URLS" \
      --initial-cluster "$(for n in 1 2 3; do echo etcd-10.0.0.$n=https://10.0.0.$n:2380; done | paste -sd,)"
    systemctl start --no-block etcd'
done
eventually on 1 '. app/client.env; etcdctl get /app/color | grep blue'
on 2 'cat > first.join' < cluster.join
on 2 'etcdctl certs renew; etcdctl setup join first.join --address 10.0.0.2' < cluster.join.key
run_page operate/certificates.md
on 1 '. app/client.env; etcdctl put /app/color green'
on 2 'etcdctl certs check; systemctl start etcd-certs; systemctl is-active etcd-certs.timer'
for file in root.pem private/ca.key; do fails denied on 2 "setpriv --reuid etcd --regid etcd --clear-groups cat /etc/etcd/$file"; done
fails '^0$' on 2 'journalctl | grep -c -e "PRIVATE KEY" -e AGE-SECRET'

on 1 'systemctl stop etcd etcd-certs.timer; rm -r /etc/etcd /var/lib/etcd/default'
on 2 'etcdctl setup invite --output cluster.join' > key
on 2 'cat cluster.join' | on 1 'cat > cluster.join'
fails loopback on 1 'etcdctl setup join cluster.join --address 127.0.0.1' < key
on 1 'etcdctl setup join cluster.join --address 10.0.0.1' < key | grep 'tolerates 1 failure'
