# `promtool test rules`: each alert fires for its fault, and none for a working standby.
rule_files: [standby.rules.yaml]
evaluation_interval: 1m
tests:
  - name: one standby works, the others fail in different ways
    interval: 1m
    input_series:
      - { series: 'up{job="standby", instance="works"}', values: '1x400' }
      - { series: 'mainstay_standby_recovery_point_timestamp_seconds{job="standby", instance="works"}', values: '0+60x400' }
      - { series: 'mainstay_standby_hash_match_timestamp_seconds{job="standby", instance="works"}', values: '0x240 14400x159' }
      - { series: 'mainstay_standby_problem{job="standby", instance="works", kind="repository"}', values: '0x385 1x4 0x9' }
      - { series: 'mainstay_standby_problem{job="standby", instance="works", kind="wrong-hash"}', values: '0x400' }
      - { series: 'mainstay_standby_recovery_point_timestamp_seconds{job="standby", instance="stuck"}', values: '0+60x10 600x389' }
      - { series: 'up{job="standby", instance="exited"}', values: '1x10 0x389' }
      - { series: 'mainstay_standby_recovery_point_timestamp_seconds{job="standby", instance="exited"}', values: '0+60x10 stale' }
      - { series: 'mainstay_standby_problem{job="standby", instance="differs", kind="wrong-hash"}', values: '0x20 1x379' }
      - { series: 'mainstay_standby_problem{job="standby", instance="emptied", kind="new-timeline"}', values: '0x20 1x379' }
      - { series: 'mainstay_standby_problem{job="standby", instance="full", kind="disk"}', values: '0x10 1x389' }
      - { series: 'mainstay_standby_hash_match_timestamp_seconds{job="standby", instance="unchecked"}', values: '0x400' }
      - { series: 'up{job="other", instance="unrelated"}', values: '0x400' }
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 15m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 390m
        exp_samples:
          - { labels: '{alertname="EtcdStandbyBehind", instance="stuck"}', value: 1 }
          - { labels: '{alertname="EtcdStandbyDown", instance="exited"}', value: 1 }
          - { labels: '{alertname="EtcdStandbyHalted", instance="differs"}', value: 1 }
          - { labels: '{alertname="EtcdStandbyHalted", instance="emptied"}', value: 1 }
          - { labels: '{alertname="EtcdStandbyFailing", instance="full"}', value: 1 }
          - { labels: '{alertname="EtcdStandbyUnverified", instance="unchecked"}', value: 1 }
  - name: a standby is unverified three hours after its last match, or after its start
    interval: 1m
    input_series:
      - { series: 'mainstay_standby_hash_match_timestamp_seconds{instance="matched"}', values: '0x239 14400x200' }
      - { series: 'mainstay_standby_hash_match_timestamp_seconds{instance="new"}', values: '_x240 0x200' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="EtcdStandbyUnverified"})
        eval_time: 419m
        exp_samples: []
      - expr: count by (instance) (ALERTS{alertname="EtcdStandbyUnverified", alertstate="firing"})
        eval_time: 422m
        exp_samples:
          - { labels: '{instance="matched"}', value: 1 }
          - { labels: '{instance="new"}', value: 1 }
  - name: no standby has ever run
    interval: 1m
    input_series:
      - { series: 'up{job="standby", instance="never"}', values: '0x30' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="EtcdStandbyMissing"}', value: 1 }]
