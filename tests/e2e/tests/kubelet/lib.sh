# shellcheck shell=bash
# What the scenarios share. They run in a scratch directory that has the project's `deploy`.
set -euo pipefail
exec 2>&1

SCRIPTS=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
PROJECT=$(realpath "$SCRIPTS/../../../..")
# shellcheck source-path=SCRIPTDIR
source "$SCRIPTS/manual.sh"
WORK=$(mktemp -d)
cd "$WORK"
cp -rL "$PROJECT/deploy" .
export NODE_NAME=node1 NODE_IP=10.200.0.1 NODE_STATE=$WORK/node1

node() {
    "$SCRIPTS/kube-node.sh" "$@"
}

# Stops the nodes of this scenario, and deletes its files.
clean_up() {
    local status=$? state
    if ((status)); then tail -n 10 "$WORK"/node?/log/{*.log,pods/*_etcd-*/etcd/*} 2>/dev/null || true; fi
    for state in "$WORK"/node?; do NODE_STATE=$state node down; done
    rm -rf --one-file-system "$WORK"
}
trap clean_up EXIT
trap 'exit 1' INT TERM

# prints TEXT COMMAND...: the command succeeds, and its output contains the text.
prints() {
    local output
    output=$("${@:2}" 2>&1) && [[ $output == *"$1"* ]] && return
    echo "expected '$1' from: ${*:2}"$'\n'"$output" >&2
    return 1
}

# rejects TEXT COMMAND...: the command fails, and its output contains the text.
rejects() {
    local output
    ! output=$("${@:2}" 2>&1) && [[ $output == *"$1"* ]] && return
    echo "expected the error '$1' from: ${*:2}"$'\n'"$output" >&2
    return 1
}

eventually() {
    local deadline=$((SECONDS + 400))
    echo "[$SECONDS s] waiting for: $*"
    until "$@" >attempt.log 2>&1; do
        ((SECONDS < deadline)) || fail "timed out: $(tail -20 attempt.log)"
        sleep 2
    done
}
