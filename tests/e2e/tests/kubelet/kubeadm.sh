#!/bin/bash
# kubeadm.sh SCENARIO BINARIES UPSTREAM_BINARIES: follows docs/deploy/kubernetes.md. The etcd image has the upstream binaries.
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/lib.sh"

readonly UPSTREAM=$3 MANIFESTS=/etc/kubernetes/manifests
ln -s "$2"/etcd{,ctl,utl} .

documented() {
    # The node has only root, and no sudo.
    echo 'sudo() { "$@"; }' >block.sh
    block deploy/kubernetes.md "$@" >>block.sh
    node exec bash -ex block.sh
}

kubectl() {
    node exec kubectl --request-timeout=10s "$@"
}

on_second_node() {
    NODE_NAME=node2 NODE_IP=10.200.0.2 NODE_STATE=$WORK/node2 "$@"
}

# runs BINARY: the node's member is this binary.
runs() {
    node exec cmp "$1" "/proc/$(node exec pgrep -x etcd)/exe"
}

await_data_on() {
    eventually runs "$1"
    eventually kubectl get configmap precious
    eventually kubectl wait --for=condition=Ready --timeout=5s -n kube-system "pod/etcd-$NODE_NAME"
}

scenario_existing_node() {
    node up "$UPSTREAM"
    kubectl create configmap precious
    await_data_on "$UPSTREAM/etcd"
    documented 'Install the binaries and patches' 1
    documented 'Switch an existing node' 1
    documented 'Switch an existing node' 2
    await_data_on etcd

    kubectl delete configmap precious
    node exec mv $MANIFESTS/{etcd,kube-apiserver}.yaml /etc/kubernetes
    eventually rejects 0 node exec pgrep -cx 'etcd|kube-apiserver'
    block deploy/kubernetes.md 'Restore with a revision bump' 1 | sed 's/,cp2=[^ ]*//; s/cp1/node1/g; s/10.0.0.1/10.200.0.1/g; s/sudo //' >block.sh
    node exec bash -ex block.sh
    node exec mv /etc/kubernetes/{etcd,kube-apiserver}.yaml $MANIFESTS
    eventually kubectl get configmap precious
    # The snapshot has the pod from before the switch, which the kubelet corrects when it restarts.
    node exec pkill --pidfile /run/kubelet.pid
    eventually prints /opt/mainstay kubectl get -n kube-system pod/etcd-node1 -o yaml
    await_data_on etcd
    (($(kubectl create configmap later -o 'jsonpath={.metadata.resourceVersion}') > 1000000000))

    documented 'Return to upstream etcd' 1
    await_data_on "$UPSTREAM/etcd"
    kubectl get configmap later
}

# On a node without a manifest, the documented commands turned emulation off, so upstream etcd could not open the data.
scenario_new_nodes() {
    local key join image
    node boot
    documented 'Install the binaries and patches' 1
    node init "$UPSTREAM"
    prints 'failureThreshold: 8640' node exec cat $MANIFESTS/etcd.yaml
    kubectl create configmap precious
    await_data_on etcd

    on_second_node node boot
    node link "$WORK/node2"
    image=$(node exec sed -n 's/ *image: //p' $MANIFESTS/etcd.yaml)
    on_second_node node image "$image" "$UPSTREAM"/etcd{,ctl,utl}
    on_second_node documented 'Install the binaries and patches' 1
    key=$(node exec kubeadm init phase upload-certs --upload-certs --config /etc/kubernetes/kubeadm.yaml | tail -1)
    read -ra join < <(node exec kubeadm token create --print-join-command --certificate-key "$key")
    on_second_node node exec "${join[@]}" --patches /etc/kubernetes/patches \
        --skip-phases preflight --apiserver-advertise-address 10.200.0.2
    on_second_node await_data_on etcd

    # Someone forgets --patches.
    on_second_node node exec kubeadm upgrade node phase control-plane
    on_second_node await_data_on "$UPSTREAM/etcd"
}

node setup
"scenario_$1"
echo "[$SECONDS s] passed"
