# A store of workflows pages when it stays down, but not during a failover.
rule_files: [../../deploy/prometheus/rules.yaml]
evaluation_interval: 30s
tests:
  - interval: 30s
    input_series:
      - {series: 'outrigger_workflow_store_up{instance="x", app_id="shop", store="a"}', values: 1 0 1 1 1 1 1 1 1 1 1 1 1}
      # The gauge moves to another process.
      - {series: 'outrigger_workflow_store_up{instance="x", app_id="shop", store="b"}', values: 1 0 0 0 0 stale}
      - {series: 'outrigger_workflow_store_up{instance="y", app_id="shop", store="b"}', values: _ _ _ _ _ _ 0 0 0 0 1 1 1}
    alert_rule_test:
      - {eval_time: 90s, alertname: OutriggerWorkflowStoreDown, exp_alerts: []}
      - eval_time: 4m
        alertname: OutriggerWorkflowStoreDown
        exp_alerts:
          - exp_labels: {app_id: shop, store: b, severity: page}
            exp_annotations: {summary: The workflow store b of shop is down; run outrigger doctor}
      - {eval_time: 6m, alertname: OutriggerWorkflowStoreDown, exp_alerts: []}
