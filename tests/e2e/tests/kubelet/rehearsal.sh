#!/bin/bash
# rehearsal.sh XTASK FIRST_DIST SECOND_DIST: publishes two releases to a registry on a node without a network, installs the
# first, and upgrades to the second. See docs/internals/releasing.md.
[[ $# == 3 ]] || { echo "Usage: rehearsal.sh XTASK FIRST_DIST SECOND_DIST" >&2; exit 2; }
XTASK=$(realpath -e "$1") && FIRST=$(realpath -e "$2") && SECOND=$(realpath -e "$3") || exit 2
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/lib.sh"

readonly ADDRESS=127.0.0.1:5000
readonly REGISTRY=$ADDRESS/rehearsal
readonly CHART=(oci://$REGISTRY/charts/mainstay --plain-http --set 'tls.source=none,resources.requests.cpu=10m')

# release STEP VERSION
release() {
    node exec env CARGO_TARGET_DIR="$WORK" "$XTASK" release "$1" "mainstay-v$2" $REGISTRY
}

# pack DIST VERSION
pack() {
    ln -sfn "$1" dist
    release pack "$2"
}

# runs DIRECTORY: all members run the etcd in this directory.
runs() {
    local ordinal
    node exec kubectl rollout status --timeout=10m statefulset/mainstay
    for ordinal in 0 1 2; do
        node exec cmp "$1/etcd" "/proc/$(node exec pgrep -f "^/usr/local/bin/etcd --name=mainstay-$ordinal")/exe"
    done
}

type docker-registry skopeo
mkdir first second
tar -xf "$FIRST"/etcd-v*-linux-amd64.tar.gz -C first --strip-components=1
tar -xf "$SECOND"/etcd-v*-linux-amd64.tar.gz -C second --strip-components=1
! cmp -s {first,second}/etcd || fail "both directories have the same etcd, so an upgrade would prove nothing"
shared_tag=v$(second/etcd --version | sed -n 's/^etcd Version: //p')
node setup
node up "$WORK/second"
echo "{version: 0.1, storage: {filesystem: {rootdirectory: /var/lib/registry}}, http: {addr: '$ADDRESS'}}" >registry.yaml
node exec docker-registry serve registry.yaml >registry.log 2>&1 &
eventually node exec curl -fsS http://$ADDRESS/v2/

pack "$FIRST" 0.0.1
release push 0.0.1
# A workflow that failed later repeats this step.
release push 0.0.1
pack "$SECOND" 0.0.1
rejects 'already published' release push 0.0.1
rejects 'another tag or registry' release push 0.0.2
pack "$SECOND" 0.0.2
release push 0.0.2
echo >>publish/mainstay-0.0.2.tgz
rejects 'a file has changed' release push 0.0.2
pack "$FIRST" 0.0.3-rc.1
release push 0.0.3-rc.1
manifest=(node exec skopeo inspect --raw --tls-verify=false)
expected=$("${manifest[@]}" "docker://$REGISTRY/etcd:$shared_tag-mainstay.0.0.2")
prints "$expected" "${manifest[@]}" "docker://$REGISTRY/etcd:$shared_tag"

render=(node exec helm template mainstay "${CHART[@]}" --version 0.0.2)
prints "\"mirror.test/rehearsal/etcd:$shared_tag-mainstay.0.0.2\"" "${render[@]}" --set global.imageRegistry=mirror.test
prints "\"own.test/etcd:$shared_tag\"" "${render[@]}" --set image.repository=own.test/etcd

node exec helm install mainstay "${CHART[@]}" --version 0.0.1
runs first
node exec kubectl exec mainstay-0 -- etcdctl put key precious
node exec helm upgrade mainstay "${CHART[@]}" --version 0.0.2
runs second
prints precious node exec kubectl exec mainstay-2 -- etcdctl get key
echo "[$SECONDS s] passed"
