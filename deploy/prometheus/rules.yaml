# Alerts on Outrigger itself, and on its SLOs. The first rule expects the scrape job to be called outrigger.
groups:
  - name: outrigger
    rules:
      - alert: OutriggerDown
        expr: up{job="outrigger"} == 0
        for: 2m
        labels: {severity: page}
        annotations: {summary: "The runtime {{ $labels.instance }} cannot be scraped"}
      - alert: OutriggerStoreOutage
        expr: max by (kind) (outrigger_outage{kind=~"store|disk"}) == 1
        for: 1m
        labels: {severity: page}
        annotations: {summary: "The store is away or full, so SLOs are not evaluated; run outrigger doctor"}
      - alert: OutriggerDiskFills
        expr: predict_linear(outrigger_store_free_bytes[1h], 4 * 3600) < 0
        for: 30m
        labels: {severity: ticket}
        annotations: {summary: "At this rate the disk of {{ $labels.instance }} is full within four hours"}
      # The gauges of an app move to another process when it restarts. The ranges bridge that gap.
      - alert: OutriggerWorkflowStoreDown
        expr: max by (app_id, store) (max_over_time(outrigger_workflow_store_up[2m])) == 0
        for: 1m
        labels: {severity: page}
        annotations: {summary: "The workflow store {{ $labels.store }} of {{ $labels.app_id }} is down; run outrigger doctor"}
      - alert: OutriggerProblem
        expr: max by (app_id, kind) (max_over_time(outrigger_problems{severity="error", kind!~"slo-alert|store-.*|workflow-store-down"}[2m])) > 0
        for: 7m
        labels: {severity: ticket}
        annotations: {summary: "{{ or $labels.app_id `The system` }} has a problem of the kind {{ $labels.kind }}; run outrigger doctor"}
      # Without a schedule, a backup is expected every day. Each series is compared by itself, since they may be of several stores.
      - alert: OutriggerBackupOld
        expr: >-
          max(min_over_time(outrigger_backup_age_seconds[2m])
          > 900 + 2 * (max_over_time(outrigger_backup_interval_seconds[2m])
          or 86400 * present_over_time(outrigger_backup_age_seconds[2m])))
        labels: {severity: ticket}
        annotations: {summary: "The last good backup is {{ $value | humanizeDuration }} old; run outrigger doctor"}
      - alert: OutriggerSloBurn
        expr: max by (app_id, slo, severity) (max_over_time(outrigger_slo_alert[2m])) == 1
        annotations: {summary: "The SLO {{ $labels.slo }} is at risk; run outrigger slo show {{ $labels.slo }}"}
