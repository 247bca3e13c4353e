# shellcheck shell=sh
# explain_v2_data COMMAND. Explains why a member that was just taken over does not start, if it has data of the v2 API.
# COMMAND installs the former package again. etcdutl fails at once if the member is running.
# shellcheck disable=SC2154 # system.sh sets root and state
explain_v2_data() {
  remembered member || return 0
  { read -r data && read -r wal; } < "$state/member"
  "$root/usr/bin/etcdutl" check --write-out=json --wal-dir="$wal" "$data" 2> /dev/null | grep -q '"v2-data"' || return 0
  note "warning: $data has data of the v2 API, which Mainstay would erase, so the member does not start. The data is unchanged."
  note "To return to the former etcd, and serve that data or move its clients to v3, run: $1"
  note "To discard that data instead, add ETCD_V2_DEPRECATION=write-only-skip-check to /etc/default/etcd, and run: systemctl restart etcd"
}
