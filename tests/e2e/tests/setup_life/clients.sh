# The clients, which run outside the hosts: a Go client of etcd, and a kube-apiserver with a client and an informer of its own.
# The two clients are tests/clients/go/ledger, with their records in ./go and ./kubernetes.
declare -A pid prefix=([go]=/app/ledger/ [kubernetes]=/registry/configmaps/app/)
readonly COMPACTION=(--etcd-compaction-interval 90s) BUMP=1000000000

start_ledger() {
  mkdir -p "$1"
  case $1 in
    go) ledger etcd go app endpoints &>> go.log & ;;
    kubernetes) ledger kubernetes kubernetes https://127.0.0.1:6443 serving/apiserver.crt admin-token &>> kubernetes.log & ;;
  esac
  pid[$1]=$!
}

stop_client() {
  kill "${pid[$1]}"
  await not kill -0 "${pid[$1]}"
  wait "${pid[$1]}"
}

start_clients() {
  start_ledger go
  start_apiserver apiserver "$(< endpoints)" "${COMPACTION[@]}"
  pid[apiserver]=$!
  start_ledger kubernetes
  informer kubeconfig app informer.cache &> informer.log &
  pid[informer]=$!
  await test -s go/events -a -s kubernetes/events
}

# A new API server has no history, whatever etcd does, so its ledger pauses. Its informer keeps running.
restart_apiserver() {
  stop_client kubernetes
  kill -9 "${pid[apiserver]}"
  wait "${pid[apiserver]}" || true
  run_apiserver apiserver "$(< endpoints)" "${COMPACTION[@]}"
  pid[apiserver]=$!
  await kubectl get --raw /readyz
  start_ledger kubernetes
}

# The Go client changes its endpoints while it runs. kube-apiserver has only a flag for them.
change_endpoints() {
  list_endpoints "$@" > endpoints
  kill -HUP "${pid[go]}"
  restart_apiserver
}

has_lines() { (($(wc -l < "$1") >= $2)); }

# Prints "REVISION KEY" for the keys of a ledger, in the order of their revisions.
stored() {
  root 2 "etcdctl get --prefix ${prefix[$1]} --keys-only -w fields" |
    awk '$1 == "\"Key\"" { gsub(/.*\/|"/, "", $3); key = $3 } $1 == "\"ModRevision\"" { print $3, key }' | sort -n
}

# check_ledger NAME [AFTER BEFORE]: the client still writes, every acknowledged write is stored, and the watch has reported
# every stored key once and in order. Only writes between the two revisions may be lost.
check_ledger() {
  local count
  await has_lines "$1/acknowledged" $(($(wc -l < "$1/acknowledged") + 10))
  awk -v after="${2:-0}" -v before="${3:-0}" '$1 <= after || $1 >= before' "$1/acknowledged" | sort > "$1/required"
  stored "$1" > "$1/stored"
  sort "$1/stored" | comm -23 "$1/required" - > "$1/lost"
  [ ! -s "$1/lost" ] || fail "the $1 client has lost acknowledged writes: $(head "$1/lost")"
  count=$(wc -l < "$1/stored")
  await has_lines "$1/events" "$count"
  head -n "$count" "$1/events" | diff "$1/stored" - || fail "the $1 client's events differ from the stored keys"
}

informer_has_stored_keys() { cut -d' ' -f2 kubernetes/stored | sed 's/$/=/' | sort | comm -23 - informer.cache | not grep .; }

# passed STAGE
passed() {
  local name
  for name in go kubernetes; do
    check_ledger $name
    [ ! -s $name/relists ] || fail "the $name client could not resume its watch at revision $(< $name/relists)"
  done
  await informer_has_stored_keys
  report "$1"
}

# passed_restore STAGE REVISION: the backup had reached this revision. The clients learn by themselves what was lost.
passed_restore() {
  local name
  for name in go kubernetes; do
    await test -s $name/relists
    check_ledger $name "$2" $BUMP
    cut -d' ' -f2 $name/stored | grep -vxFf - <(cut -d' ' -f2 $name/acknowledged | head -n "${before_restore[$name]}") > $name/undone ||
      fail "the restore has undone none of the $name client's writes"
  done
  await informer_has_stored_keys
  check not grep -Ff kubernetes/undone informer.cache
  report "$1"
}

report() {
  local name summary=''
  await kubectl get --raw /readyz
  for name in "${!pid[@]}"; do check kill -0 "${pid[$name]}"; done
  for name in go kubernetes; do
    summary+="; $name: $(wc -l < $name/acknowledged) writes, $(awk '/write failed/ { n++ } END { print n + 0 }' $name.log) failed"
  done
  step "$1$summary"
}
