# Assertions for all scenarios.
checks=0

check() {
  checks=$((checks + 1))
  "$@" || { echo "wrong: $*" && return 1; }
}
not() { ! "$@"; }
finish() { echo "checks: $checks"; }

eventually() {
  for _ in $(seq 300); do
    if "$@"; then return 0; fi
    sleep 0.2
  done
  return 1
}

ctl() { etcdctl --dial-timeout 30s --command-timeout 30s "$@"; }
