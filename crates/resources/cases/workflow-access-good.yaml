apiVersion: dapr.io/v1alpha1
kind: WorkflowAccessPolicy
metadata: {name: payments}
scopes: [pay]
spec:
  defaultAction: deny
  rules:
  - callers: [{appID: shop}, {appID: back-office}]
    workflows:
    - {name: "refund-*", operations: [schedule, get], action: allow}
    activities:
    - name: charge
---
apiVersion: dapr.io/v1alpha1
kind: WorkflowAccessPolicy
metadata: {name: nobody}
#= 1:1 WorkflowAccessPolicy payments
#= 14:1 WorkflowAccessPolicy nobody
