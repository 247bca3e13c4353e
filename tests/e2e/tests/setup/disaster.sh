# Runs docs/fix/restore-setup.md and the promotion in docs/operate/standby.md, twice in a row. The application keeps its first
# certificate throughout.
. "$(dirname "$0")/lib.sh"

app() { on "$1" ". app/client.env; ETCDCTL_ENDPOINTS=https://10.0.0.$1:2379 etcdctl --command-timeout 20s ${*:2}"; }
header() { app 1 get /app/color -w fields | sed -n "s/^\"$1\" : //p"; }
round=0

# Saves a new value, and then overwrites it.
back_up_and_damage() {
  app 1 put /app/color "saved$((++round))"
  on 1 '. /etc/etcd/root.env; etcdctl backup /backups --once ||
    { etcdctl backup mark /backups --timeline "$(basename "$(ls -d /backups/*/ | tail -n 1)")"; etcdctl backup /backups --once; }'
  app 1 put /app/color damaged
  old_id=$(header ClusterID) old_revision=$(header Revision)
}

wipe() {
  for n in 1 2 3; do
    on $n 'systemctl disable --now etcd etcd-certs.timer
      rm -r /etc/etcd /var/lib/etcd/* /etc/systemd/system/etcd{.service.d,-certs.*}; systemctl mask etcd'
  done
}

lose_all_hosts() { back_up_and_damage; wipe; }

follow_and_lose_all_hosts() {
  back_up_and_damage
  on 1 'rm -rf /var/lib/etcd-standby/default; chown -R etcd: /backups
    echo STANDBY_REPOSITORY=/backups > /etc/default/etcd-standby; systemctl enable --now etcd-standby'
  eventually on 1 'sleep 1; etcdctl standby status --dir /var/lib/etcd-standby/default'
  wipe
}

join_host() { on "$1" "etcdctl setup join cluster.join --address 10.0.0.$1 ${*:2}" < key | tee output; }
join_others() { for n in 2 3; do join_host $n "$@"; done; }

check_restored() {
  check grep 'The cluster has 3 voters and tolerates 1 failure' output
  for n in 1 2 3; do check test "$(app $n get /app/color --print-value-only)" = "saved$round"; done
  check test "$(header ClusterID)" != "$old_id"
  check test "$(header Revision)" -gt $((old_revision + 999999000))
  check test -z "$(on 1 'find /var/lib/etcd/default ! -user etcd; find /var/lib -name "*.etcdctl-tmp"')"
}

for n in 1 2 3; do on $n 'ln -s /run/dist/mainstay-etcd_*.deb .'; done
for n in 1 2 3; do on $n 'systemctl set-environment ETCD_AUTOPILOT_PROMOTE_AFTER=1s'; done
run_page deploy/production.md
share app
run_page fix/restore-setup.md
run_page operate/standby.md
# The old hosts have now been restored before, so their command needs the flag that its error advises.
run_page fix/restore-setup.md 's/--restore .backups --move-existing-data/& --restore-again/'
run_page operate/standby.md

# The other two hosts are cut off during a restore, and come back with quorum. Then one of them loses its data.
back_up_and_damage
for n in 2 3; do ip link set port$n down; done
init='etcdctl setup init --address 10.0.0.1 --restore /backups --move-existing-data'
fails restore-again on 1 "$init"
on 1 "$init --restore-again"
for n in 2 3; do ip link set port$n up; done
app 1 put /app/newer value
on 1 "$init" | grep 'Nothing was restored'
check test "$(app 1 get /app/newer --print-value-only)" = value
eventually app 2 put /app/color split
on 3 'systemctl stop etcd; mv /var/lib/etcd/default/member lost-member; systemctl start --no-block etcd'
eventually on 3 'curl -s http://10.0.0.3:2381/metrics | grep "^mainstay_autopilot_waiting.* 1$"'
on 1 'etcdctl setup invite --output cluster.join' | tee output
share cluster.join
join_others --move-existing-data
check_restored
