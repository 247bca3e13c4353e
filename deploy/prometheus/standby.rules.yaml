# Alerts for `etcdctl standby follow --metrics-addr`. Scrape it in a job whose name does not contain "etcd", such as
# "mainstay-standby": etcd.rules.yaml treats every target of such a job as a cluster member.
groups:
  - name: etcd-standby
    rules:
      # The recovery point also advances while the source is idle. A time in the future comes from a wrong clock.
      - alert: EtcdStandbyBehind
        expr: abs(time() - mainstay_standby_recovery_point_timestamp_seconds) > 300
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The standby at {{ $labels.instance }} lacks the last 5 minutes"
          description: Run etcdctl standby status. If it shows no problem, check that the backup is running.
      - alert: EtcdStandbyDown
        expr: up == 0 and on (job, instance) last_over_time(mainstay_standby_recovery_point_timestamp_seconds[30d])
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "The standby at {{ $labels.instance }} is not running, or is unreachable"
          description: Restart the standby. If it exits, its log gives the reason.
      - alert: EtcdStandbyMissing
        expr: absent(mainstay_standby_recovery_point_timestamp_seconds)
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: No standby reports metrics
          description: Run etcdctl standby follow with --metrics-addr, and add that address to the scrape configuration.
      # These two never clear by themselves.
      - alert: EtcdStandbyHalted
        expr: mainstay_standby_problem{kind=~"wrong-hash|new-timeline"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The standby at {{ $labels.instance }} no longer follows its source ({{ $labels.kind }})"
          description: Keep the standby's directory, which may hold the only good copy. Run etcdctl standby status, and check the source.
      - alert: EtcdStandbyFailing
        expr: mainstay_standby_problem{kind!~"wrong-hash|new-timeline"} == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The standby at {{ $labels.instance }} keeps failing ({{ $labels.kind }})"
          description: Run etcdctl standby status, which gives the cause.
      # The value is 0 until the first match. Raise the three hours if the backup records hashes less often than hourly.
      - alert: EtcdStandbyUnverified
        expr: >-
          time() - (mainstay_standby_hash_match_timestamp_seconds > 0) > 10800
          or max_over_time(mainstay_standby_hash_match_timestamp_seconds[3h]) == 0
          and mainstay_standby_hash_match_timestamp_seconds offset 3h
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The standby at {{ $labels.instance }} has not been verified against its source for hours"
          description: Read the log of the backup. It records the hashes, and needs the root role for that.
