# The age at which a backup is too old depends on the schedule.
rule_files: [../../deploy/prometheus/rules.yaml]
tests:
  - input_series:
      - {series: outrigger_backup_age_seconds, values: 900x9 1200x9 1200x20}
      - {series: outrigger_backup_interval_seconds, values: 60x19}
    interval: 1m
    alert_rule_test:
      - {eval_time: 5m, alertname: OutriggerBackupOld, exp_alerts: []}
      - eval_time: 15m
        alertname: OutriggerBackupOld
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations: {summary: The last good backup is 20m 0s old; run outrigger doctor}
      - {eval_time: 35m, alertname: OutriggerBackupOld, exp_alerts: []}
