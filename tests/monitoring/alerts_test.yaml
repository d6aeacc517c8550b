# The rules with their real durations, in cases that depend on timing. live.py shortens them.
rule_files: [../../deploy/chart/files/alerts.yaml]
tests:
  - name: an alert survives an election and the start of a rebuild
    interval: 1m
    input_series:
      - {series: 'holdfast_volume_health{job="h", instance="a", volume="db"}', values: 2x8 stale}
      - {series: 'holdfast_volume_health{job="h", instance="b", volume="db"}', values: _x8 2 1x10 0}
    promql_expr_test:
      - {expr: &firing 'count by (alertname, volume) (ALERTS{alertstate="firing"})', eval_time: 14m}
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="HoldfastVolumeDegraded", volume="db"}', value: 1}]
      - {expr: *firing, eval_time: 21m}

  - name: a leader of an earlier release counts as available
    interval: 1m
    input_series:
      - {series: 'holdfast_group_leader{job="upgrading", instance="old"}', values: 1x5}
      - {series: 'holdfast_group_available{job="upgrading", instance="new"}', values: 0x5}
      - {series: 'holdfast_group_leader{job="alone", instance="new"}', values: 1x5}
      - {series: 'holdfast_group_available{job="alone", instance="new"}', values: 0x5}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="HoldfastMetadataUnavailable"})
        eval_time: 3m
        exp_samples: [{labels: '{job="alone"}', value: 1}]

  - name: the first error of an idle volume is noticed, and an old error is not
    interval: 1m
    input_series:
      - {series: 'holdfast_volume_errors_total{job="h", volume="idle"}', values: _x20 1x20}
      - {series: 'holdfast_volume_errors_total{job="h", volume="old"}', values: 3x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 22m
        exp_samples: [{labels: '{alertname="HoldfastVolumeErrors", volume="idle"}', value: 1}]
      - {expr: *firing, eval_time: 35m}

  - name: failed and overdue restore drills are reported
    interval: 1m
    input_series:
      - {series: 'holdfast_drill_failing{job="h", volume="a", target="t"}', values: 1x40}
      - {series: 'holdfast_drill_last_success_timestamp_seconds{job="h", volume="b", target="t"}', values: 0x40}
      - {series: 'holdfast_drill_schedule_interval_seconds{job="h", volume="b", target="t"}', values: 600x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 35m
        exp_samples: [{labels: '{alertname="HoldfastDrillFailed", volume="a"}', value: 1}]
      - expr: *firing
        eval_time: 37m
        exp_samples:
          - {labels: '{alertname="HoldfastDrillFailed", volume="a"}', value: 1}
          - {labels: '{alertname="HoldfastDrillOverdue", volume="b"}', value: 1}

  - name: a backup is overdue after two intervals
    interval: 1m
    input_series:
      - {series: 'holdfast_backup_last_success_timestamp_seconds{job="h", volume="late", target="t"}', values: 0x140}
      - {series: 'holdfast_backup_last_success_timestamp_seconds{job="h", volume="good", target="t"}', values: 0x70 3600x70}
      - {series: 'holdfast_backup_schedule_interval_seconds{job="h", volume="late", target="t"}', values: 3600x140}
      - {series: 'holdfast_backup_schedule_interval_seconds{job="h", volume="good", target="t"}', values: 3600x140}
      - {series: 'holdfast_backup_failing{job="h", volume="good", target="t"}', values: 0x59 1x9 0x70}
    promql_expr_test:
      - {expr: *firing, eval_time: 75m}
      - {expr: *firing, eval_time: 135m}
      - expr: *firing
        eval_time: 137m
        exp_samples: [{labels: '{alertname="HoldfastBackupOverdue", volume="late"}', value: 1}]

  - name: a backup that is dated in the future does not silence the alert
    interval: 1m
    input_series:
      - {series: 'holdfast_backup_last_success_timestamp_seconds{job="h", volume="ahead", target="t"}', values: 31536000x20}
      - {series: 'holdfast_backup_schedule_interval_seconds{job="h", volume="ahead", target="t"}', values: 3600x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 17m
        exp_samples: [{labels: '{alertname="HoldfastBackupOverdue", volume="ahead"}', value: 1}]

  - name: damage is reported until it is repaired
    interval: 1m
    input_series:
      - {series: 'holdfast_backup_damaged{job="h", volume="a", target="t"}', values: 1x10 0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="HoldfastBackupDamaged", volume="a"}', value: 1}]
      - {expr: *firing, eval_time: 15m}

  - name: backups that keep failing or lagging are reported
    interval: 1m
    input_series:
      - {series: 'holdfast_backup_failing{job="h", volume="a", target="t"}', values: 1x20}
      - {series: 'holdfast_protection_lag_seconds{job="h", volume="b", target="t"}', values: 0+60x20}
      - {series: 'holdfast_protection_lag_seconds{job="h", volume="c", target="t"}', values: 30x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="HoldfastBackupFailing", volume="a"}', value: 1}
          - {labels: '{alertname="HoldfastProtectionLagging", volume="b"}', value: 1}

  - name: lasting conditions without an alert of their own are reported
    interval: 1m
    input_series:
      - {series: 'holdfast_conditions{job="h", cause="drain", severity="info"}', values: 1x90}
      - {series: 'holdfast_conditions{job="h", cause="node-down", severity="warning"}', values: 1x90}
      - {series: 'holdfast_conditions{job="h", cause="drain-stuck", severity="warning"}', values: _x40 1x50}
    promql_expr_test:
      - {expr: *firing, eval_time: 60m}
      - expr: *firing
        eval_time: 75m
        exp_samples: [{labels: '{alertname="HoldfastNeedsAttention"}', value: 1}]
