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
  # Neither the fresh backup nor the longer interval of another store hides an old backup.
  - input_series:
      - {series: 'outrigger_backup_age_seconds{instance="late"}', values: 1200x9 30x20}
      - {series: 'outrigger_backup_interval_seconds{instance="late"}', values: 60x30}
      - {series: 'outrigger_backup_age_seconds{instance="fresh"}', values: 30x30}
      - {series: 'outrigger_backup_interval_seconds{instance="fresh"}', values: 3600x30}
      - {series: 'outrigger_backup_age_seconds{instance="unscheduled"}', values: 86400x19 259200x10}
    interval: 1m
    alert_rule_test:
      - eval_time: 5m
        alertname: OutriggerBackupOld
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations: {summary: The last good backup is 20m 0s old; run outrigger doctor}
      - {eval_time: 15m, alertname: OutriggerBackupOld, exp_alerts: []}
      - eval_time: 25m
        alertname: OutriggerBackupOld
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations: {summary: The last good backup is 3d 0h 0m 0s old; run outrigger doctor}
