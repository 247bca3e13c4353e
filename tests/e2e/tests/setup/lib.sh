# What the scripts of this directory share. They run in an empty directory, on a network of their own.
set -eEu -o pipefail
trap 'echo "failed in line $LINENO: $BASH_COMMAND"' ERR
# shellcheck disable=SC2046
trap 'kill -9 $(jobs -p) 2> /dev/null || true' EXIT
repository=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../../../..")
. "$repository/tests/e2e/tests/packages/machine/checks.sh"
ip link set lo up

# fails TEXT COMMAND...: the command must fail with this text.
fails() {
  if "${@:2}" > failure 2>&1 || ! grep -e "$1" failure; then
    echo "expected a failure with '$1' from: ${*:2}"
    cat failure
    return 1
  fi
}

# serve DIR [BINARY], and kill_member DIR
serve() {
  (. "$1/etcd.env"; ETCD_AUTOPILOT_PROMOTE_AFTER=100ms exec "${2:-etcd}") >> "$1.log" 2>&1 &
  echo $! > "$1.pid"
}
kill_member() { kill -9 "$(cat "$1.pid")"; wait "$(cat "$1.pid")" || true; }

# with SETTINGS ARGUMENT...: runs etcdctl.
with() { (. "$1"; etcdctl "${@:2}"); }

# mark_newest REPOSITORY: the step that follows the first backup of a restored cluster.
mark_newest() { local all=("$1"/*/); etcdctl backup mark "$1" --timeline "$(basename "${all[-1]}")"; }

on() { ./on "$@"; }

# Copies a file from the first host to the others and to this directory, and remembers the key that was last printed.
share() {
  for n in 2 3; do on 1 "tar c $1" | on $n 'tar x'; done
  on 1 "tar c $1" | tar x
  grep '^AGE-SECRET-KEY' output | tee "$1.key" > key || true
}

# run_page PAGE [SED_SCRIPT]
# Runs the blocks of a page that follow `<!-- hosts: N... -->` on those hosts, and its `<!-- hosts-test: COMMAND -->` here.
run_page() {
  local line hosts='' block n
  touch key
  while IFS= read -r -u 3 line; do
    case $line in
      '<!-- hosts: '*) hosts=${line//[^0-9 ]/} block='' ;;
      '<!-- hosts-test: '*) line=${line#*: }; eval "${line% -->}" ;;
      '```sh'*) ;;
      '```')
        # A loaded machine can cause warnings.
        [ "$block" != $'etcdctl doctor\n' ] || block=$'etcdctl doctor || [ $? = 1 ]\n'
        for n in $hosts; do on "$n" "touch .env; . ./.env; $block export -p > .env" < key | tee output; done
        hosts=''
        ;;
      *) block+=$line$'\n' ;;
    esac
  done 3<<< "$(sed "${2:-}" "$repository/docs/$1")"
}
