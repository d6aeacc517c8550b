# Prometheus alert rules for Holdfast; see docs/monitoring.md. The Helm chart and the Debian package
# both ship this file.
#
# Series about the whole cluster move between nodes with the metadata leader. The rules aggregate
# `instance` away from those, so that an election neither duplicates an alert nor restarts its `for`.
groups:
  - name: holdfast-nodes
    rules:
      - alert: HoldfastScrapeFailing
        expr: up{job=~".*holdfast.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}, so alerts about its disks and engines cannot fire.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastscrapefailing
      - alert: HoldfastNodeDown
        expr: max by (job, namespace, peer) (holdfast_node_online) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.peer }} does not respond.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastnodedown
      # During an upgrade, the leader may be too old to export the first metric.
      - alert: HoldfastMetadataUnavailable
        expr: max by (job, namespace) (holdfast_group_available or holdfast_group_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The metadata group has no quorum, so the cluster can neither change nor repair itself.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastmetadataunavailable
      - alert: HoldfastMetadataFault
        expr: max by (job, namespace, peer) (holdfast_node_metadata_fault) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.peer }} cannot take part in the metadata group, or could not after a restart.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastmetadatafault
  - name: holdfast-volumes
    rules:
      - alert: HoldfastVolumeUnavailable
        expr: |-
          max by (job, namespace, volume) (holdfast_volume_unavailable) == 1
          or max by (job, namespace, volume) (holdfast_volume_serving) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Volume {{ $labels.volume }} is attached, but does not serve I/O.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastvolumeunavailable
      - alert: HoldfastVolumeInDanger
        expr: max by (job, namespace, volume) (holdfast_volume_health) == 3
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Volume {{ $labels.volume }} is unavailable, or one more failure can make it so.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastvolumeindanger
      - alert: HoldfastVolumeDegraded
        expr: max by (job, namespace, volume) (holdfast_volume_health) > 0 < 3
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Volume {{ $labels.volume }} has fewer replicas in sync than it should.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastvolumedegraded
      # The counter of an idle volume may be absent until its first error.
      - alert: HoldfastVolumeErrors
        expr: |-
          max by (job, namespace, volume) (
            increase(holdfast_volume_errors_total[10m]) > 0
            or (holdfast_volume_errors_total > 0 unless holdfast_volume_errors_total offset 10m)
          )
        labels: {severity: warning}
        annotations:
          summary: Requests to volume {{ $labels.volume }} have failed.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastvolumeerrors
      # The threshold is a bucket boundary, so the alert does not depend on interpolation.
      - alert: HoldfastVolumeSlowWrites
        expr: |-
          histogram_quantile(0.99, sum by (job, namespace, volume, le) (
            rate(holdfast_volume_request_duration_seconds_bucket{operation="write"}[5m])
          )) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: More than one write in a hundred to volume {{ $labels.volume }} takes over a second.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastvolumeslowwrites
  - name: holdfast-disks
    rules:
      - alert: HoldfastDiskFailed
        expr: holdfast_disk_failed == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Disk {{ $labels.path }} on {{ $labels.instance }} has failed or is missing.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastdiskfailed
      - alert: HoldfastDiskFull
        expr: holdfast_disk_usage_level == 2
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Disk {{ $labels.path }} on {{ $labels.instance }} is full.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastdiskfull
      - alert: HoldfastDiskNearlyFull
        expr: holdfast_disk_usage_level == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Disk {{ $labels.path }} on {{ $labels.instance }} is nearly full, and gets no new replicas.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastdisknearlyfull
      - alert: HoldfastDiskFillingUp
        expr: |-
          predict_linear(holdfast_disk_used_bytes[6h], 86400) > holdfast_disk_size_bytes
          and holdfast_disk_used_bytes > holdfast_disk_size_bytes / 2
          and holdfast_disk_usage_level == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Disk {{ $labels.path }} on {{ $labels.instance }} will be full within a day at the current rate.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastdiskfillingup
  - name: holdfast-credentials
    rules:
      - alert: HoldfastCredentialExpiresSoon
        expr: |-
          max by (job, namespace, kind, name) (
            holdfast_credential_expiry_timestamp_seconds{kind!="join-token"}
            unless holdfast_credential_expiry_timestamp_seconds - holdfast_credential_notice_seconds > time()
          ) - time() > 0 <= 30 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.kind }} credential {{ $labels.name }} expires in {{ $value | humanizeDuration }}.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastcredentialexpiressoon
      - alert: HoldfastCredentialExpired
        expr: |-
          time() - max by (job, namespace, kind, name) (
            holdfast_credential_expiry_timestamp_seconds{kind!="join-token"}
          ) >= 0 <= 30 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.kind }} credential {{ $labels.name }} expired {{ $value | humanizeDuration }} ago.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastcredentialexpired
  - name: holdfast-backups
    rules:
      - alert: HoldfastBackupFailing
        expr: max by (job, namespace, volume, target) (holdfast_backup_failing) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Backups of volume {{ $labels.volume }} to {{ $labels.target }} are failing.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastbackupfailing
      - alert: HoldfastBackupDamaged
        expr: max by (job, namespace, volume, target) (holdfast_backup_damaged) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Target {{ $labels.target }} has lost data that backups of volume {{ $labels.volume }} need.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastbackupdamaged
      - alert: HoldfastBackupOverdue
        expr: |-
          abs(time() - max by (job, namespace, volume, target) (holdfast_backup_last_success_timestamp_seconds))
          > 2 * min by (job, namespace, volume, target) (holdfast_backup_schedule_interval_seconds)
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: The newest backup of volume {{ $labels.volume }} on {{ $labels.target }} is {{ $value | humanizeDuration }} old.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastbackupoverdue
      - alert: HoldfastDrillFailed
        expr: max by (job, namespace, volume, target) (holdfast_drill_failing) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The restore drill of volume {{ $labels.volume }} from {{ $labels.target }} has failed.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastdrillfailed
      - alert: HoldfastDrillOverdue
        expr: |-
          abs(time() - max by (job, namespace, volume, target) (holdfast_drill_last_success_timestamp_seconds))
          > 2 * min by (job, namespace, volume, target) (holdfast_drill_schedule_interval_seconds)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: No restore drill of volume {{ $labels.volume }} from {{ $labels.target }} has succeeded for {{ $value | humanizeDuration }}.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastdrilloverdue
      - alert: HoldfastProtectionLagging
        expr: max by (job, namespace, volume, target) (holdfast_protection_lag_seconds) > 120
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The continuous backup of volume {{ $labels.volume }} to {{ $labels.target }} is {{ $value | humanizeDuration }} behind.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastprotectionlagging
      - alert: HoldfastNeedsAttention
        # The causes that are excluded have alerts of their own.
        expr: |-
          sum by (job, namespace, cause) (max by (job, namespace, cause, severity, kind) (holdfast_conditions{severity!="info",
          cause!~"node-down|disk-.*|metadata-quorum|key-unavailable|not-serving|no-space|replica.*|rebuild|placement|drill|backup-damage"})) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The cluster has a lasting condition with the cause {{ $labels.cause }}.
          runbook_url: file:///usr/share/doc/holdfast/runbook.md#holdfastneedsattention
