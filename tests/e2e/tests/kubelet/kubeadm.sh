#!/bin/bash
# kubeadm.sh SCENARIO BINARIES UPSTREAM_BINARIES: follows docs/deploy/kubernetes.md. The etcd image has the upstream binaries.
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/lib.sh"

readonly UPSTREAM=$3 MANIFESTS=/etc/kubernetes/manifests
ln -s "$2"/etcd{,ctl,utl} .

documented() {
    # The node has only root, and no sudo.
    echo 'sudo() { "$@"; }; export TMPDIR=$PWD' >block.sh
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

# Adds an encryption provider to the API server's manifest, as the documentation of Kubernetes describes.
encrypt_secrets_by_hand() {
    local dir=/etc/kubernetes/enc
    cat >enc.yaml <<END
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
  - resources: [secrets]
    providers: [{aescbc: {keys: [{name: key1, secret: $(printf %032d 0 | base64)}]}}, {identity: {}}]
END
    node exec install -D enc.yaml $dir/enc.yaml
    node exec sed -e "/^    - kube-apiserver$/a\\    - --encryption-provider-config=$dir/enc.yaml" \
        -e "/^    volumeMounts:$/a\\    - {name: enc, mountPath: $dir, readOnly: true}" \
        -e "/^  volumes:$/a\\  - {name: enc, hostPath: {path: $dir, type: DirectoryOrCreate}}" \
        $MANIFESTS/kube-apiserver.yaml >edited.yaml
    node exec cp edited.yaml $MANIFESTS/kube-apiserver.yaml
    eventually node exec pgrep -f "^kube-apiserver .*$dir"
    eventually kubectl create secret generic precious --from-literal=password=confidential
    eventually node exec grep -r k8s:enc:aescbc /var/lib/etcd
}

# Adds the page's example to kubeadm's configuration, whose own values for these two keys are the defaults.
keep_edits() {
    kubectl -n kube-system get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}' |
        awk '/^[a-z]/ { is_kept = !/^(apiServer|etcd):/ } is_kept' >cluster.yaml
    sed -n '/^apiServer:/,/dataDir:/p' "$PROJECT/docs/deploy/kubernetes.md" >>cluster.yaml
    kubectl -n kube-system create configmap kubeadm-config --from-file=ClusterConfiguration=cluster.yaml \
        --dry-run=client -o yaml >configmap.yaml
    kubectl replace -f configmap.yaml
}

scenario_existing_node() {
    node up "$UPSTREAM"
    kubectl create configmap precious
    await_data_on "$UPSTREAM/etcd"
    documented 'Check for hand-made edits' 1
    # The switch discarded the provider, and Secrets became unreadable.
    encrypt_secrets_by_hand
    rejects '<     - --encryption-provider-config' documented 'Check for hand-made edits' 1
    keep_edits
    # The lines have moved, because kubeadm sorts them.
    rejects '>     - --encryption-provider-config' documented 'Check for hand-made edits' 1
    documented 'Install the binaries and patches' 1
    documented 'Switch an existing node' 1
    documented 'Switch an existing node' 2
    await_data_on etcd
    eventually prints "$(printf confidential | base64)" kubectl get secret precious -o yaml
    documented 'Check for hand-made edits' 1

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
