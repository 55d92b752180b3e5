# Alerts for z4. docs/guide/monitoring.md says what to do about each.
#
# `cargo xtask e2e monitoring` makes each fault on real hosts, and checks that its alert fires and no other.
groups:
  - name: z4-queues
    rules:
      # z4 decides what needs attention, so these rules say only for how long it must have been so. Their ranges bridge
      # the gap when a shard changes its leader.
      - alert: Z4QueueFailing
        expr: |
          max by (job, queue, reason) (
            max_over_time(z4_queue_needs_attention{reason=~"failing|interrupted|expiring"}[1m])
          ) > 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "Many tasks of queue {{ $labels.queue }} are {{ $labels.reason }}."
          guide: docs/guide/monitoring.md#z4queuefailing

      - alert: Z4QueueLate
        expr: max by (job, queue) (max_over_time(z4_queue_needs_attention{reason=~"late|no_consumer"}[1m])) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Queue {{ $labels.queue }} is late, or has no consumer."
          guide: docs/guide/monitoring.md#z4queuelate

      - alert: Z4QueueStuckOrFull
        expr: |
          max by (job, queue, reason) (
            max_over_time(z4_queue_needs_attention{reason=~"stuck|full|outgoing_stuck|batch_open"}[1m])
          ) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Queue {{ $labels.queue }} needs attention: {{ $labels.reason }}."
          guide: docs/guide/monitoring.md#z4queuestuckorfull

      - alert: Z4QueueHasDeadTasks
        expr: max by (job, queue) (max_over_time(z4_queue_needs_attention{reason="dead"}[1m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Queue {{ $labels.queue }} has dead tasks."
          guide: docs/guide/monitoring.md#z4queuehasdeadtasks

      - alert: Z4QueuePaused
        expr: max by (job, queue) (max_over_time(z4_queue_needs_attention{reason="paused"}[1m])) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "Queue {{ $labels.queue }} has been paused for a long time."
          guide: docs/guide/monitoring.md#z4queuepaused

      - alert: Z4ScheduleSkipped
        expr: max by (job, queue) (max_over_time(z4_queue_needs_attention{reason="schedule_skips"}[1m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "A schedule of queue {{ $labels.queue }} has not created a task that it should have."
          guide: docs/guide/monitoring.md#z4scheduleskipped

      - alert: Z4CallsRefused
        expr: |
          sum by (job) (rate(z4_tasks_refused_total[2m])) > 0
          or sum by (job) (rate(z4_calls_total{code="RESOURCE_EXHAUSTED"}[2m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Tasks or calls are refused because a limit was reached."
          guide: docs/guide/monitoring.md#z4callsrefused

  - name: z4-cluster
    rules:
      - alert: Z4ShardsUnavailable
        expr: min by (job) (z4_cluster_unavailable_shards) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} shards have no leader, or have failed. Their queues and keys cannot be used."
          guide: docs/guide/monitoring.md#z4shardsunavailable

      - alert: Z4ShardsDegraded
        expr: max by (job) (z4_cluster_shards{state=~"degraded|misplaced"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Shards have fewer working replicas than they should, or have them in the wrong place."
          guide: docs/guide/monitoring.md#z4shardsdegraded

      - alert: Z4BackupOverdue
        expr: time() - max by (job) (z4_last_backup_timestamp_seconds > 0) > 26 * 3600 or max by (job) (z4_backups_failing) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Scheduled backups fail, or the last backup is too old."
          guide: docs/guide/monitoring.md#z4backupoverdue

      - alert: Z4StandbyBehind
        expr: min by (job, standby) (z4_standby_lag_seconds) > 15
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Standby host {{ $labels.standby }} is {{ $value | humanizeDuration }} behind."
          guide: docs/guide/monitoring.md#z4standbybehind

      # The ranges bridge the gap when another host takes over. `cargo xtask e2e outbox --long` makes these faults.
      - alert: Z4OutboxStuck
        expr: |
          max by (job) (max_over_time(z4_outbox_oldest_row_age_seconds[1m])) > 60
          or max by (job) (max_over_time(z4_outbox_failing[1m])) > 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "Rows wait in the outbox, or a host cannot use it."
          guide: docs/guide/monitoring.md#z4outboxstuck

      - alert: Z4OutboxHasBadRows
        expr: max by (job) (max_over_time(z4_outbox_bad_rows[1m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} rows of the outbox were refused, and have no task."
          guide: docs/guide/monitoring.md#z4outboxhasbadrows

      - alert: Z4HostDown
        expr: up{job=~"z4.*"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Host {{ $labels.instance }} does not answer Prometheus."
          guide: docs/guide/monitoring.md#z4hostdown

      - alert: Z4MetricsIncomplete
        expr: |
          (
            sum by (job) (z4_surveyed_shards) < max by (job) (z4_cluster_task_shards)
            unless min by (job) (z4_cluster_unavailable_shards) > 0
          )
          or absent(z4_surveyed_shards)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus does not see all queues, so a late one could go unnoticed."
          guide: docs/guide/monitoring.md#z4metricsincomplete

  - name: z4-hosts
    rules:
      # The range bridges the moments in which a host that is slow again and again looks well.
      - alert: Z4HostImpaired
        expr: max_over_time(z4_host_impaired[1m]) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} hangs or is very slow. The cause is its {{ $labels.cause }}."
          guide: docs/guide/monitoring.md#z4hostimpaired

      - alert: Z4DiskNearlyFull
        expr: z4_disk_nearly_full == 1 unless z4_disk_full == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full."
          guide: docs/guide/monitoring.md#z4disknearlyfull

      - alert: Z4DiskFull
        expr: z4_disk_full == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is too full for new tasks."
          guide: docs/guide/monitoring.md#z4diskfull

      - alert: Z4DamageFound
        expr: increase(z4_damage_found_total[1h]) > 0 or z4_replicas_damaged > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has found damaged data."
          guide: docs/guide/monitoring.md#z4damagefound

      - alert: Z4BugHit
        expr: max by (job, shard, queue, user) (z4_recent_bugs) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            Shard {{ $labels.shard }} has hit a bug in z4
            {{- with $labels.queue }} in queue {{ . }}{{ end }}
            {{- with $labels.user }}, with a command of user {{ . }}{{ end }}.
            See `z4t status`, and report it with `z4t bug-report`.
          guide: docs/guide/monitoring.md#z4bughit

      # The log is always at work under steady load, and the compaction takes its time while it can. So these two count
      # only when writes wait for them.
      - alert: Z4HostBusy
        expr: |
          rate(z4_thread_busy_seconds_total{thread="driver"}[5m]) > 0.9
          or rate(z4_thread_busy_seconds_total{thread="log"}[5m]) > 0.9
            and ignoring (thread) rate(z4_log_fsync_seconds_count[5m]) < 100
          or rate(z4_thread_busy_seconds_total{thread="compaction"}[5m]) > 0.9
            and ignoring (thread) rate(z4_stalled_seconds_total[5m]) > 0.05
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.thread }} of {{ $labels.instance }} is at its limit, and all its shards wait for it."
          guide: docs/guide/monitoring.md#z4hostbusy

      - alert: Z4ClockWrong
        expr: abs(z4_wall_clock_offset_seconds) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the others by {{ $value | humanizeDuration }}."
          guide: docs/guide/monitoring.md#z4clockwrong

      - alert: Z4CertificateExpires
        expr: z4_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          guide: docs/guide/monitoring.md#z4certificateexpires

      - alert: Z4CertificateFilesBroken
        expr: z4_tls_files_broken == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot use its files with secrets or certificates, and would not start again."
          guide: docs/guide/monitoring.md#z4certificatefilesbroken
