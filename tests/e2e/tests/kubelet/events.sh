#!/bin/bash
# events.sh SCENARIO BINARIES UPSTREAM_BINARIES: follows docs/migrate/kubernetes-events.md. The node's own etcd is upstream's.
# The three Mainstay hosts are loopback addresses of the node, each with a directory of its own instead of /etc/etcd.
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/lib.sh"

readonly PKI=/etc/kubernetes/pki/etcd MANIFEST=/etc/kubernetes/manifests/kube-apiserver.yaml
members=()

# The node has only root, and no sudo.
sudo() { "$@"; }

systemctl() {
    [[ $* == 'restart etcd' ]] || fail "systemctl $* is not simulated"
    stop_member "$host"
    start_member "$host"
}

# documented HEADING NUMBER: runs a block. Those for a Mainstay host run on the one in $host.
documented() {
    block migrate/kubernetes-events.md "$@" "/etc/etcd/=/etc/etcd$host/" 10.0.0.=127.0.1. >block.sh
    # shellcheck source=/dev/null
    source block.sh
}

start_member() {
    # shellcheck source=/dev/null
    (source "/etc/etcd$1/etcd.env" && exec etcd) &>>"/var/log/events$1.log" &
    members[$1]=$!
}

stop_member() {
    kill "${members[$1]}"
    # A member exits by raising the signal again.
    wait "${members[$1]}" || (($? == 143))
}

on_events_cluster() (
    # shellcheck source=/dev/null
    source /etc/etcd1/root.env
    etcdctl "$@"
)

on_main_cluster() {
    env -u ETCDCTL_ENDPOINTS -u ETCDCTL_CACERT -u ETCDCTL_CERT -u ETCDCTL_KEY etcdctl --endpoints https://127.0.0.1:2379 \
        --cacert $PKI/ca.crt --cert "${CERT:-$PKI/healthcheck-client.crt}" --key "${CERT:-$PKI/healthcheck-client.key}" "$@"
}

kubectl() {
    command kubectl --request-timeout=20s "$@"
}

has_voters() {
    (($(on_events_cluster member list | grep -c ', started, .*, false$') == $1))
}

create_events_cluster() {
    etcdctl setup init --kubernetes --address 127.0.1.1 --dir /etc/etcd1 --no-start
    start_member 1
    eventually has_voters 1
    etcdctl setup invite --dir /etc/etcd1 --output cluster.join --key-file cluster.key
    for host in 2 3; do
        etcdctl setup join cluster.join --key-file cluster.key --address "127.0.1.$host" --dir "/etc/etcd$host" --no-start
        start_member "$host"
        eventually has_voters "$host"
    done
    etcdctl certs renew --dir /etc/etcd1
}

# events_go_to CLUSTER OTHER POD: the events of a new pod are stored in one cluster, and not in the other.
events_go_to() {
    local keys=(get --prefix --keys-only "/registry/events/default/$3.") misplaced
    eventually kubectl run "$3" --image localhost/pause:1
    eventually prints "$3" "on_$1_cluster" "${keys[@]}"
    eventually prints "pod/$3" kubectl get events
    eventually prints "pod/$3" kubectl get events.events.k8s.io
    prints "$3" on_main_cluster get --keys-only "/registry/pods/default/$3"
    misplaced=$("on_$2_cluster" "${keys[@]}")
    [[ ! $misplaced ]] || fail "the $2 cluster has $misplaced"
}

# Requests the path that the kubelet probes.
probe() {
    local path
    path=$(kubectl create --dry-run=client -f $MANIFEST -o "jsonpath={..$1Probe.httpGet.path}") && kubectl get --raw "$path"
}

switch() {
    cp $PKI/ca.crt main-ca.crt
    for host in 1 2 3; do
        documented 'Prepare the events cluster' 1
        eventually on_events_cluster endpoint health
    done
    host=1
    documented 'Prepare the events cluster' 2
    cp /etc/etcd1/ca.crt events-ca.crt
    documented 'Switch the API servers' 1
    events_go_to events main switched
    prints /registry/events/default/switched. documented Verify 1
    # Mainstay's hosts have gained no access to the main cluster.
    CERT=/etc/etcd1/root.pem rejects 'deadline exceeded' on_main_cluster get /registry/pods/default/switched
}

outage() {
    stop_member 3
    events_go_to events main degraded
    stop_member 2
    eventually rejects '[-]etcd-override-0 failed' kubectl get --raw /livez
    eventually rejects '[-]etcd-override-readiness-0 failed' kubectl get --raw /readyz
    eventually probe liveness
    eventually probe readiness
    kubectl create configmap during-outage
    if kubectl get events; then fail "events were served without a quorum"; fi

    stop_member 1
    mv $MANIFEST .
    eventually rejects refused kubectl get --raw /version
    cp kube-apiserver.yaml $MANIFEST
    eventually grep -r 'problem initializing API group' /var/log/pods
    documented Outages 1
    eventually kubectl get configmap during-outage
    eventually kubectl get events

    for host in 1 2 3; do start_member "$host"; done
    cp kube-apiserver.yaml $MANIFEST
    eventually prints etcd-override-0 kubectl get --raw '/readyz?verbose'
    events_go_to events main recovered
}

scenario_round_trip() {
    create_events_cluster
    events_go_to main events before
    switch
    outage
    documented 'Move the events back' 1
    events_go_to main events returned
    for host in 1 2 3; do stop_member "$host"; done
    eventually kubectl get --raw /readyz
}

if [[ ${4:-} != on-node ]]; then
    node setup
    node up "$3"
    node exec "$SCRIPTS/events.sh" "$@" on-node
    exit
fi

PATH=$2:$PATH
"scenario_$1"
echo "[$SECONDS s] passed"
