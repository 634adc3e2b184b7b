# The alerts of an SLO of 99.9 % in PromQL. `promtool test rules` and the tests of the block `insight` both have to agree with burn.json.
groups:
  - name: workbook
    rules:
      - record: burn_rate:5m
        expr: increase(bad_total[5m]) / increase(operations_total[5m]) / 0.001
      - record: burn_rate:30m
        expr: increase(bad_total[30m]) / increase(operations_total[30m]) / 0.001
      - record: burn_rate:1h
        expr: increase(bad_total[1h]) / increase(operations_total[1h]) / 0.001
      - record: burn_rate:6h
        expr: increase(bad_total[6h]) / increase(operations_total[6h]) / 0.001
      - record: burn_rate:3d
        expr: increase(bad_total[3d]) / increase(operations_total[3d]) / 0.001
      - record: pages
        expr: >
          (burn_rate:1h > 14.4 and burn_rate:5m > 14.4 and increase(bad_total[1h]) >= 5)
          or (burn_rate:6h > 6 and burn_rate:30m > 6 and increase(bad_total[6h]) >= 5)
      - alert: Burn
        expr: pages
        labels: {severity: page}
      - alert: Burn
        expr: (burn_rate:3d > 1 and burn_rate:6h > 1 and increase(bad_total[3d]) >= 5) unless pages
        labels: {severity: ticket}
