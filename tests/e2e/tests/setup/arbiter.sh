# shellcheck shell=bash source-path=SCRIPTDIR
# arbiter.sh WIRE ROUND_TRIP_MS: runs docs/deploy/arbiter.md, and then loses each member while both hosts take writes.
# WIRE is the program in tests/clients/go/drill. PROPERTY_SEED selects the order of the faults.
# A power loss drops the member's packets and then kills it. The simulator covers what it does to unsynced data.
# shellcheck source=/dev/null
. "$(dirname "$0")/lib.sh"

wire=$1 round_trip=$2 arbiter=3 router=10.0.0.254
RANDOM=${PROPERTY_SEED:-1}
declare -a networks

inside() { nsenter -t "${networks[$1]}" -n "${@:2}"; }
# at HOST ARGUMENT...: runs etcdctl on a host, against its own member.
at() { ETCDCTL_ENDPOINTS=https://10.0.0.$1:2379 from "$@"; }
from() { inside "$1" etcdctl --cacert "m$1/ca.crt" --cert "m$1/root.pem" --key "m$1/root.pem" "${@:2}"; }
doctor() { ETCDCTL_ENDPOINTS=https://10.0.0.1:2379,https://10.0.0.2:2379 from "$1" doctor "${@:2}"; }
has_own_network() { [ "$(readlink "/proc/$1/ns/net")" != "$(readlink /proc/self/ns/net)" ]; }
set_rate() { echo "$round_trip $1" >&7; }

build_network() {
  mkfifo wire.in
  "$wire" -wire < wire.in > /dev/null &
  exec 7> wire.in
  eventually ip link show far > /dev/null
  set_rate 0
  echo 1 > /proc/sys/net/ipv4/ip_forward
  for n in 1 2 3; do
    unshare --net sleep infinity &
    networks[n]=$!
    eventually has_own_network $!
    local outer=port$n inner=eth0
    if [ $n = $arbiter ]; then
      outer=near inner=far
      ip link set far netns "${networks[n]}"
    else
      ip link add $outer type veth peer name eth0 netns "${networks[n]}"
    fi
    ip link set $outer txqueuelen 10000 up
    ip address add $router dev $outer
    ip route add 10.0.0.$n dev $outer
    inside $n sh -ec "ip link set lo up; ip link set $inner txqueuelen 10000 up; ip address add 10.0.0.$n dev $inner
      ip route add default via $router dev $inner onlink"
  done
}

# Starts a member with the two files of its systemd unit.
start() {
  touch "m$1.default"
  (
    set -a
    . "./m$1.default"
    . "m$1/etcd.env"
    ETCD_AUTOPILOT_PROMOTE_AFTER=1s exec nsenter -t "${networks[$1]}" -n etcd
  ) >> "m$1.log" 2>&1 &
  echo $! > "m$1.pid"
}
stop() { kill "$(cat "m$1.pid")"; wait "$(cat "m$1.pid")"; }
setup() { inside "$1" etcdctl setup "${@:2}" --dir "m$1"; }

# Runs a block of the guide on a host that has no systemd.
run_block() {
  awk -v wanted="$1" '/^```$/ { on = 0 } on; /^```sh/ { on = ++blocks == wanted }' "${repository:?}/docs/deploy/arbiter.md" |
    sed "s/sudo //; s|/etc/default/etcd|m$2.default|; /etcdctl/s/\$/ --dir m$2 --key-file arbiter.key/; /setup join/s/\$/ --no-start/" > block.sh
  inside "$2" bash -ex block.sh
}

leads() { inside "$1" curl -fsS -m 2 "http://10.0.0.$1:2381/metrics" 2> /dev/null | grep -x 'etcd_server_is_leader 1' > /dev/null; }
is_current() { at "$1" get ledger > /dev/null 2>&1; }
has_voters() { [ "$(at 1 member list | grep -c 'started.*false$')" = "$1" ]; }

# Sets `leader`. A host must lead within 15 s of having caught up.
await_leading_host() {
  for n in "$@"; do eventually is_current "$n"; done
  local deadline=$((SECONDS + 15))
  while [ $SECONDS -le $deadline ]; do
    for leader in "$@"; do
      if [ "$leader" != $arbiter ] && leads "$leader"; then return 0; fi
    done
    sleep 0.2
  done
  echo 'no host leads'
  return 1
}

# Writes through a host while the file `busy` exists, and lists each acknowledged key.
write() {
  local count=0
  while sleep 0.05; do
    count=$((count + 1))
    if [ -e busy ] && at "$1" put "ledger/$1/$count" value > /dev/null 2>&1; then echo "ledger/$1/$count" >> acknowledged; fi
  done
}
has_written() { [ "$(wc -l < acknowledged)" -ge "$1" ]; }
await_writes() { eventually has_written $(($(wc -l < acknowledged) + 4)); }
write_briefly() { touch busy; await_writes; rm busy; }

check_ledger() {
  sort acknowledged > expected
  for n in "$@"; do
    eventually at "$n" get --prefix --keys-only ledger/ > found
    sort found | comm -13 - expected > missing
    check diff /dev/null missing
  done
}

# lose MEMBER FAULT LOAD
lose() {
  local others=()
  for n in 1 2 3; do [ $n = "$1" ] || others+=("$n"); done
  if [ "$3" = busy ]; then touch busy; await_writes; fi
  case $2 in
    power) inside "$1" ip route add blackhole 10.0.0.0/24; kill_member "m$1" ;;
    kill) kill_member "m$1" ;;
    stop) stop "$1" ;;
  esac
  await_leading_host "${others[@]}"
  write_briefly
  check_ledger "${others[@]}"
  if [ "$2" = power ]; then inside "$1" ip route del blackhole 10.0.0.0/24; fi
  start "$1"
}

# After a planned restart, only the arbiter has the newest entries. It must hand over all the same.
outlive_both_hosts() {
  lose "$leader" stop idle
  await_leading_host 1 2 3
  local follower=$((3 - leader))
  kill_member "m$follower"
  write_briefly
  kill_member "m$leader"
  start $follower
  await_leading_host $follower $arbiter
  start $((3 - follower))
}

# A loaded machine can cause a warning, so the checks of `doctor` get a few attempts.
within_five() { for _ in 1 2 3 4 5; do if "$@"; then return 0; fi; done; return 1; }
reports() { { doctor "$leader" || true; } | tee findings | grep "etcd-10.0.0.$1: .*\[$2\]"; }

build_network
setup 1 init --no-start --address 10.0.0.1
start 1
eventually is_current 1
setup 1 invite --output cluster.join --key-file cluster.key
setup 2 join cluster.join --key-file cluster.key --no-start --address 10.0.0.2
start 2
eventually has_voters 2
run_block 1 1
run_block 2 $arbiter
start $arbiter
eventually has_voters 3

touch acknowledged
write 1 &
write 2 &
faults=(both {leader,follower,arbiter}' '{power,kill,stop}' '{idle,busy})
while [ ${#faults[@]} -gt 0 ]; do
  next=$((RANDOM % ${#faults[@]}))
  read -r role fault load <<< "${faults[next]}"
  faults=("${faults[@]:0:next}" "${faults[@]:next+1}")
  await_leading_host 1 2 3
  echo "${SECONDS}s: $role $fault $load"
  case $role in
    both) outlive_both_hosts ;;
    leader) lose "$leader" "$fault" "$load" ;;
    follower) lose $((3 - leader)) "$fault" "$load" ;;
    arbiter) lose $arbiter "$fault" "$load" ;;
  esac
done
await_leading_host 1 2 3
check_ledger 1 2 3
echo "All $(wc -l < expected) acknowledged writes are present."

echo 'A healthy cluster passes from each machine.'
for n in 1 2 3; do within_five doctor $n; done

echo 'Writes exceed the link.'
set_rate 2
for key in $(seq 60); do head -c 500000 /dev/zero | at "$leader" put "bulk/$key" > /dev/null; done
fails etcd-10.0.0.3 doctor "$leader" --can-stop "etcd-10.0.0.$((3 - leader))"
within_five reports $arbiter lag
check not grep -i 'member remove' findings
set_rate 0
eventually is_current $arbiter
within_five doctor "$leader" --can-stop "etcd-10.0.0.$((3 - leader))"
finish
