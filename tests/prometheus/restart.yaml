# A page goes on while the gauge of its SLO moves from one process to another.
rule_files: [../../deploy/prometheus/rules.yaml]
evaluation_interval: 30s
tests:
  - interval: 30s
    input_series:
      - {series: 'outrigger_slo_alert{instance="a", app_id="shop", slo="up", severity="page"}', values: 1 1 stale}
      - {series: 'outrigger_slo_alert{instance="b", app_id="shop", slo="up", severity="page"}', values: _ _ _ _ 1 0 0 0 0 0 0}
    alert_rule_test:
      - eval_time: 90s
        alertname: OutriggerSloBurn
        exp_alerts:
          - exp_labels: {app_id: shop, slo: up, severity: page}
            exp_annotations: {summary: The SLO up is at risk; run outrigger slo show up}
      - {eval_time: 5m, alertname: OutriggerSloBurn, exp_alerts: []}
