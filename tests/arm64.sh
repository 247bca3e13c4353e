#!/bin/bash
# tests/arm64.sh DIST: tests the output of `cargo xtask dist --target aarch64-unknown-linux-gnu` on an amd64 machine.
# It needs root, qemu-user-static, rpm and the cross binutils, and runs in its own network and PID namespaces.
set -eE
[ $$ = 1 ] || exec unshare --net --pid --fork --kill-child --mount-proc bash "$0" "$@"
# shellcheck source=/dev/null
. "$(dirname "$0")/e2e/tests/packages/machine/checks.sh"
dist=$(realpath "${1:?usage: tests/arm64.sh DIST}")
work=$(mktemp -d)
trap 'echo "failed in line $LINENO: $BASH_COMMAND"; tail -n 5 m?.log' ERR
trap 'jobs -p | xargs -r kill -9; wait; rm -rf "$work"' EXIT
cd "$work"
ip link set lo up
# QEMU needs memory for every page of address space, of which a member would reserve a terabyte.
ulimit -v $((32 << 20))
for architecture in amd64 arm64; do
  mkdir $architecture
  tar -xf "$dist"/etcd-v*-linux-$architecture.tar.gz -C $architecture --strip-components 1
done
export PATH=$work/amd64:$PATH ETCDCTL_ENDPOINTS=127.0.0.1:2370,127.0.0.1:2371,127.0.0.1:2372

check grep -q crc32cx <(aarch64-linux-gnu-objdump -d arm64/etcdutl)
dpkg-deb -x "$dist"/mainstay-etcd_*_arm64.deb deb
check cmp deb/usr/bin/etcd arm64/etcd
check grep -q "$(sha256sum arm64/etcd | cut -c-64)" <(rpm -qp --dump "$dist"/mainstay-etcd-*.aarch64.rpm)

platforms=(amd64/ 'qemu-aarch64-static arm64/' 'qemu-aarch64-static -p 65536 arm64/')
cluster=m0=https://127.0.0.1:2380,m1=https://127.0.0.1:2381,m2=https://127.0.0.1:2382
pids=()
# start MEMBER PLATFORM
start() {
  # With a page size above that of the host, QEMU maps only the part of a file that exists, and zeros for the rest.
  [ "$2" != 2 ] || truncate -s ">64M" "m$1/member/snap/db"
  # shellcheck disable=SC2086
  ${platforms[$2]}etcd --name "m$1" --data-dir "m$1" --initial-cluster $cluster --peer-auto-tls --snapshot-count 10 \
    --listen-client-urls "http://127.0.0.1:237$1" --advertise-client-urls "http://127.0.0.1:237$1" \
    --listen-peer-urls "https://127.0.0.1:238$1" --initial-advertise-peer-urls "https://127.0.0.1:238$1" 2>> "m$1.log" &
  pids[$1]=$!
}
agree() { [ "$(etcdctl endpoint hashkv | cut -d, -f2 | uniq -c | awk '{print $1}')" = 3 ]; }
write() { head -c "$(($2 * 9000))" /dev/urandom | ctl put "key/$1/$2"; }
has_keys() { ETCDCTL_ENDPOINTS=127.0.0.1:237$1 etcdctl get --prefix key/ -w json | grep -q "\"count\":$2}"; }

for member in 0 1 2; do start $member 1; done
check eventually etcdctl endpoint health
kill -9 "${pids[@]}"
wait

# Each data directory moves through all three platforms, after a crash.
for round in 0 1 2; do
  for member in 0 1 2; do start $member $(((member + round) % 3)); done
  eventually etcdctl endpoint health
  for key in $(seq 20); do eventually write $round "$key" > /dev/null; done
  ctl defrag
  check eventually agree
  for member in 0 1 2; do check eventually has_keys $member $((20 * round + 20)); done
  kill -9 "${pids[@]}"
  wait
  for member in 0 1 2; do check qemu-aarch64-static -p 65536 arm64/etcdutl check m$member; done
done

# Reading a truncated file raises SIGBUS, whose handler depends on the architecture and the page size.
for member in 0 1 2; do start $member $member; done
for member in 1 2; do
  eventually has_keys $member 60
  truncate -s 65536 m$member/member/snap/db
  check not has_keys $member 60
  check eventually grep -q 'restarting in place\|restart in place' m$member.log
  # Without binfmt_misc, an emulated process cannot execute its binary again.
  kill -9 "${pids[member]}" || true
  wait "${pids[member]}" || true
  start $member $member
  check eventually has_keys $member 60
done
check eventually agree
finish
