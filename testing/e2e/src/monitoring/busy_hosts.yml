# Tests the thresholds of Z4HostBusy with `promtool test rules`. The values grow once a minute: a thread that works for
# 55 seconds is 92 % busy, and one that works for 53 seconds is 88 % busy.
rule_files:
  - alerts.yml

tests:
  # The driver needs no second condition.
  - interval: 1m
    input_series:
      - series: z4_thread_busy_seconds_total{instance="above",thread="driver"}
        values: 0+55x30
      - series: z4_thread_busy_seconds_total{instance="below",thread="driver"}
        values: 0+53x30
    promql_expr_test:
      - expr: count by (instance, thread) (ALERTS{alertname="Z4HostBusy", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - labels: '{instance="above", thread="driver"}'
            value: 1

  # A busy log counts only if its syncs are slow.
  - interval: 1m
    input_series:
      - series: z4_thread_busy_seconds_total{instance="above",thread="log"}
        values: 0+55x30
      - series: z4_log_fsync_seconds_count{instance="above"}
        values: 0+5900x30
      - series: z4_thread_busy_seconds_total{instance="below",thread="log"}
        values: 0+53x30
      - series: z4_log_fsync_seconds_count{instance="below"}
        values: 0+5900x30
      - series: z4_thread_busy_seconds_total{instance="fast",thread="log"}
        values: 0+55x30
      - series: z4_log_fsync_seconds_count{instance="fast"}
        values: 0+6100x30
    promql_expr_test:
      - expr: count by (instance, thread) (ALERTS{alertname="Z4HostBusy", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - labels: '{instance="above", thread="log"}'
            value: 1

  # Busy compaction counts only if it stalls writes.
  - interval: 1m
    input_series:
      - series: z4_thread_busy_seconds_total{instance="above",thread="compaction"}
        values: 0+55x30
      - series: z4_stalled_seconds_total{instance="above"}
        values: 0+4x30
      - series: z4_thread_busy_seconds_total{instance="below",thread="compaction"}
        values: 0+53x30
      - series: z4_stalled_seconds_total{instance="below"}
        values: 0+4x30
      - series: z4_thread_busy_seconds_total{instance="keeping-up",thread="compaction"}
        values: 0+55x30
      - series: z4_stalled_seconds_total{instance="keeping-up"}
        values: 0+2x30
    promql_expr_test:
      - expr: count by (instance, thread) (ALERTS{alertname="Z4HostBusy", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - labels: '{instance="above", thread="compaction"}'
            value: 1
