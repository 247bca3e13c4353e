# Functions for the hidden commands of the pages in docs/. See "Rules for text" in CONTRIBUTING.md.

# Waits until every endpoint is healthy.
ready() { until etcdctl endpoint health; do sleep 0.2; done; }

# start [FLAG...]: starts a member on the default ports.
start() {
  etcd --data-dir member.etcd "$@" >> background.log 2>&1 &
  ready
}

# Starts three members on 127.0.0.1 to 127.0.0.3.
start_cluster() {
  local number cluster=etcd1=http://127.0.0.1:2380,etcd2=http://127.0.0.2:2380,etcd3=http://127.0.0.3:2380
  for number in 1 2 3; do
    etcd --name "etcd$number" --initial-cluster "$cluster" --auto-compaction-retention 1h \
      --{listen,initial-advertise}"-peer-urls=http://127.0.0.$number:2380" \
      --{listen,advertise}"-client-urls=http://127.0.0.$number:2379" >> background.log 2>&1 &
  done
  until etcdctl endpoint health --cluster; do sleep 0.2; done
}

# stop [PID...]: stops these background commands, or all of them.
stop() {
  local pid
  for pid in ${*:-$(jobs -p)}; do
    kill "$pid"
    wait "$pid" || true
  done
}

# The rest simulates three hosts with the package installed. Each has an address on the loopback interface, and a
# directory in the role of its root file system. The real unit is tested by the `packages` suite.

# on_each_host FUNCTION
on_each_host() {
  local number host NAME IP
  for number in 1 2 3; do
    host=$PWD/host$number NAME=etcd$number IP=10.0.0.$number
    ip address replace "$IP/32" dev lo
    mkdir -p "$host/etc/default" "$host/var/lib/etcd"
    "$1"
  done
}

sudo() {
  local arguments=("${@/#\/etc\//$host/etc/}")
  "${arguments[@]/#\/var\//$host/var/}"
}

# The user `etcd` may not exist here.
chown() { test -e "${!#}"; }

systemctl() {
  case "$*" in
    "unmask etcd" | "enable etcd") ;;
    "start --no-block etcd")
      # All hosts share one network stack, so the source address of a peer is not the one in its certificate.
      env ETCD_DATA_DIR="$host/var/lib/etcd/default" ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION=true \
        $(sed "s|=/etc/|=$host/etc/|" "$host/etc/default/etcd") etcd >> "$host/etcd.log" 2>&1 &
      ;;
    *) echo "systemctl $* is not simulated" >&2; return 1 ;;
  esac
}
