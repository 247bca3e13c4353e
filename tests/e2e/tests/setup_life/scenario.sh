# One cluster from its setup to a restore, with the commands of the manual. Hosts 1 to 3 are the initial members, host 4 runs
# the backup service, and host 5 joins later. Clients are restarted only where a quoted sentence of the manual requires it.
here=$(dirname "$0")
. "$here/../setup/lib.sh"
PROJECT=$repository
. "$here/../kubelet/manual.sh"
. "$here/../disaster/kubernetes.sh"
. "$here/clients.sh"
exec 2>&1
export LC_ALL=C
trap 'echo "failed in line $LINENO: $BASH_COMMAND"' ERR

# The timer renews the members' certificates several times during the test.
readonly LIFETIME=4m REPOSITORY=/var/lib/etcd-backup
declare -A address=([1]=10.0.0.1 [2]=10.0.0.2 [3]=10.0.0.3 [5]=10.0.0.5) before_restore
members=(1 2 3)

clean_up() {
  local status=$? n
  for n in 1 2 3 4 5; do on $n 'journalctl -o short-precise' > "host$n.log" || true; done
  ((status == 0)) || tail -n 15 ./*.log | cut -c -400
  # shellcheck disable=SC2046
  kill -9 $(jobs -p) 2> /dev/null || true
}
trap clean_up EXIT

root() { on "$1" ". /etc/etcd/root.env; $2"; }

# manual HOST PAGE HEADING NUMBER [PLACEHOLDER=VALUE]...: runs a block in a root shell, and pastes the last key if it is asked for.
manual() {
  local commands
  commands=$(block "${@:2}") || return
  on "$1" "[ ! -e /etc/etcd/root.env ] || . /etc/etcd/root.env; $commands" < key | tee output
}

# manual_says PAGE TEXT
manual_says() { tr '\n' ' ' < "$PROJECT/docs/$1" | grep -F "$2" > /dev/null || fail "$1 no longer says: $2"; }

keep_key() { grep '^AGE-SECRET-KEY' output > key; }

# copy FILE FROM TO...
copy() { for to in "${@:3}"; do on "$2" "tar c $1" | on "$to" 'tar x'; done; }

# Replaces each file atomically, because the clients are running.
fetch_certificates() {
  mkdir -p fetched "$2"
  on "$1" "tar c -C $2 ." | tar x -C fetched
  mv fetched/* "$2"
}

list_endpoints() { for host in "$@"; do echo "https://${address[$host]}:2379"; done | paste -sd,; }
package_of() { if [ "$1" = 4 ]; then echo mainstay-client; else echo mainstay-etcd; fi; }
process_of() { on "$1" "systemctl show $2 --property MainPID --value"; }
revision() { root 2 'etcdctl get any -w fields' | sed -n 's/^"Revision" : //p'; }

backup_reaches() {
  local status
  status=$(on 4 "etcdctl backup status $REPOSITORY -w json") && [[ $status =~ \"revision\":\ *([0-9]+) ]] && ((BASH_REMATCH[1] >= $1))
}

configure_backup() {
  sed -n '/^```ini/,/^```$/{/```/!p}' "$PROJECT/docs/deploy/production.md" |
    sed "s|^ETCDCTL_ENDPOINTS=.*|ETCDCTL_ENDPOINTS=$(list_endpoints "$@")|" | on 4 'cat > /etc/default/etcd-backup; systemctl try-restart etcd-backup'
}

install_backup_certificate() {
  copy backup-client "$1" 4
  manual 4 deploy/production.md Backups 2
}

has_expected_members() {
  root 2 'etcdctl member list' | awk -F', ' '$6 == "false" { print $5 }' | sort | diff <(list_endpoints "${members[@]}" | tr , '\n' | sort) -
}

# A loaded machine can cause warnings, which have the exit code 1.
is_healthy() { root "$1" 'etcdctl doctor || [ $? = 1 ]; etcdctl endpoint health'; }

check_cluster() {
  local n
  check has_expected_members
  for n in "${members[@]}"; do await is_healthy "$n"; done
  cat attempt.log
  await backup_reaches "$(revision)"
}

set_up() {
  local n
  touch key
  for n in 1 2 3 4; do tar c -C previous . | on $n 'tar x --no-overwrite-dir'; done
  for n in 1 2 3; do manual $n deploy/production.md Install 1; done
  manual 1 deploy/production.md 'Create the cluster' 1 "init=init --kubernetes --lifetime $LIFETIME"
  keep_key
  copy cluster.join 1 2 3 5
  for n in 2 3; do manual $n deploy/production.md 'Create the cluster' $n; done
  for n in 1 2 3; do manual $n deploy/production.md 'Create the cluster' 4; done
  manual 1 deploy/production.md 'Connect an application' 1
  root 1 'etcdctl user add apiserver --no-password; etcdctl user grant-role apiserver root'
  manual 1 operate/certificates.md 'Issue a client certificate' 1 ' app= apiserver'
  for n in app apiserver; do fetch_certificates 1 $n; done

  manual 1 deploy/production.md Backups 1
  on 4 'apt install ./mainstay-client_*.deb'
  install_backup_certificate 1
  configure_backup 1 2 3
  await manual 4 deploy/production.md Backups 3
  list_endpoints 1 2 3 > endpoints
  start_clients
}

upgrade() {
  local n package unit before install='apt install'
  # The changelog's step for packages whose version has an epoch.
  if on 1 "dpkg-query -Wf '\${Version}' mainstay-etcd" | grep :; then install+=' --yes --allow-downgrades'; fi
  for n in 1 2 3 4; do
    package=$(package_of $n) unit=etcd
    [ $n != 4 ] || unit=etcd-backup
    before=$(process_of $n $unit)
    on $n "rm ./*.deb; ln -s /run/dist/${package}_*.deb ."
    if [ $n = 4 ]; then
      on 4 "$install ./mainstay-client_*.deb"
    else
      manual $n operate/upgrade.md 'Upgrading Mainstay' 1 "NAME=etcd-${address[$n]}" "apt install=$install"
    fi
    on $n "[ \"\$(dpkg-query -Wf '\${Version}' $package)\" = \"\$(dpkg-deb -f ./*.deb Version)\" ]; systemctl is-active $unit"
    check test "$(process_of $n $unit)" != "$before"
  done
}

# The invitation is from before the upgrade.
add_host() {
  on 5 'ln -s /run/dist/mainstay-etcd_*.deb .'
  manual 5 deploy/production.md Install 1
  manual 5 deploy/production.md 'Create the cluster' 2 10.0.0.2=10.0.0.5
  manual 5 deploy/production.md 'Create the cluster' 4
  members=(1 2 3 5)
}

# The host that created the cluster leaves while it leads.
retire_host() {
  local id unit
  members=(2 3 5)
  manual_says operate/hosts.md 'Remove the host from the endpoints of your clients'
  manual_says operate/hosts.md 'kube-apiserver reads `--etcd-servers` only at startup'
  change_endpoints "${members[@]}"
  configure_backup "${members[@]}"
  id=$(root 1 'etcdctl member list' | grep -F //10.0.0.1: | cut -d, -f1)
  await root 1 "etcdctl move-leader $id"
  manual 1 operate/hosts.md 'Retire a host' 1
  on 1 'test -s /var/lib/etcd/default/member/snap/db'
  for unit in etcd etcd-certs.timer; do check not on 1 "systemctl is-active $unit || systemctl is-enabled $unit"; done
}

# The old address disappears beneath the clients' connections.
change_address() {
  local n
  on 3 'ip address del 10.0.0.3/24 dev eth0; ip address add 10.0.0.13/24 dev eth0'
  address[3]=10.0.0.13
  manual 3 operate/hosts.md "Change a host's address" 1
  for n in 2 5; do manual $n operate/hosts.md "Change a host's address" 2; done
  passed 'moved a host'
  manual_says operate/hosts.md 'give clients, load balancers, the backup service and Prometheus the new address'
  change_endpoints "${members[@]}"
  configure_backup "${members[@]}"
}

watch_reports() {
  printf '{"apiVersion": "v1", "kind": "Event", "metadata": {"name": "%s"}, "involvedObject": {"namespace": "app"}}' "$1" |
    kubectl create --validate=false --filename -
  await grep -F "\"name\":\"$1\"" events.json
}

# The API server does not cache events, so a watch of them ends if its watch in etcd is cancelled.
change_unrelated_user() {
  local command watch
  kubectl get --raw '/api/v1/namespaces/app/events?watch=1' > events.json &
  watch=$!
  watch_reports before
  for command in 'role add other' 'user add other:secret' 'user grant-role other other' 'role grant-permission other read /other' \
    'role revoke-permission other /other' 'user delete other' 'role delete other'; do
    root 2 "etcdctl $command"
  done
  watch_reports after
  kill $watch
}

served_certificate() {
  openssl s_client -connect "${address[$1]}:2379" -cert app/client.crt -key app/client.key < /dev/null 2> /dev/null | openssl x509 -noout -serial
}
serves_another_certificate() { local serial; serial=$(served_certificate "$1") && [ "$serial" != "$2" ]; }

restart_members() { for host in "${members[@]}"; do manual "$host" operate/hosts.md 'Restart or reboot a host' 1; done; }

renew() {
  local n serials=() processes=()
  for n in "${members[@]}"; do serials[n]=$(served_certificate "$n") processes[n]=$(process_of "$n" etcd); done
  for n in app apiserver; do
    manual 2 operate/certificates.md 'Issue a client certificate' 1 " app= $n"
    fetch_certificates 2 $n
  done
  for n in "${members[@]}"; do
    await serves_another_certificate "$n" "${serials[n]}"
    check test "$(process_of "$n" etcd)" = "${processes[n]}"
  done
}

rotation() { manual "$1" operate/certificates.md 'Rotate the CA' "${@:2}"; }

rotate_without_host_5() {
  local n
  ip link set port5 down
  on 5 'systemctl stop etcd-certs.timer etcd'
  cp -r app old-app
  rotation 2 1
  keep_key
  copy new.ca 2 3 5
  rotation 3 2
  fails '"apiserver".* is connected with a certificate of the old CA' rotation 2 4

  manual_says operate/certificates.md 'Give every client new files, including `ca.crt`, and then restart it.'
  rotation 2 3
  rotation 2 3 ' app= apiserver'
  for n in app apiserver; do fetch_certificates 2 $n; done
  stop_client go
  start_ledger go
  restart_apiserver
  install_backup_certificate 2
  on 4 'systemctl restart etcd-backup'

  fails 'etcd-10.0.0.5 is down' rotation 2 4
  fails 'with --force' rotation 2 5
  for n in 2 3; do rotation $n 5 '--yes=--yes --force'; done
  passed 'rotated the CA with one host down'

  ip link set port5 up
  on 5 'systemctl start --no-block etcd etcd-certs.timer'
  # An ARP request from before the link came up can still fail a connection.
  for n in 2 3; do await on 5 "bash -c 'true < /dev/tcp/${address[$n]}/2380'"; done
  rotation 5 2
  rotation 5 5
  # Only new connections prove that the clients trust the new CA.
  restart_members
  for n in "${members[@]}"; do
    client_works app "$n"
    check not client_works old-app "$n"
  done
  manual 2 deploy/production.md 'Save the CA key' 1
}

# client_works CERTIFICATES HOST
client_works() { curl -fsS --noproxy '*' --cacert app/ca.crt --cert "$1/client.crt" --key "$1/client.key" "https://${address[$2]}:2379/version"; }

restoration() { manual "$1" fix/restore-setup.md 'Restore onto the old hosts' "${@:2}"; }

# Writes continue after the backup has stopped, so the clients have seen keys that the restore takes away.
restore() {
  local n
  saved=$(revision)
  await backup_reaches "$saved"
  on 4 'systemctl stop etcd-backup'
  passed 'stopped the backup'
  for n in go kubernetes; do before_restore[$n]=$(wc -l < $n/acknowledged); done
  manual_says fix/restore-setup.md 'kube-apiserver needs no restart'
  on 4 "tar c -C $REPOSITORY ." | on 2 'mkdir /backups; tar x -C /backups'
  for n in "${members[@]}"; do restoration "$n" 1; done
  restoration 2 2 10.0.0.1=10.0.0.2
  keep_key
  copy cluster.join 2 3 5
  for n in 3 5; do restoration $n 3 "10.0.0.2=${address[$n]}"; done
  on 4 'systemctl start etcd-backup'
  await on 4 "etcdctl backup status $REPOSITORY 2>&1 | grep 'a mark is due'"
  await on 4 "etcdctl backup mark $REPOSITORY --timeline \$(basename \$(ls -d $REPOSITORY/*/ | tail -n 1))"
  for n in "${members[@]}"; do check not on "$n" 'grep AUTO_COMPACTION /etc/etcd/etcd.env'; done
}

for stage in set_up upgrade change_unrelated_user add_host retire_host change_address renew rotate_without_host_5; do
  $stage
  check_cluster
  passed $stage
done
restore
check_cluster
passed_restore restore "$saved"
