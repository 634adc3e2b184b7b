apiVersion: other.example/v1
kind: Login
spec: {targetRefs: [{kind: HTTPRoute, name: orders}]}
---
apiVersion: other.example/v1
kind: Autoscaler
spec: {targetRef: {kind: Deployment, name: orders}}
#= 1:13 warning OUTR-0111 Login of other.example/v1 is a policy for another gateway, and is not enforced -> Write it as a RoutePolicy, or remove it.
#= 5:13 note OUTR-0111 Autoscaler of other.example/v1 belongs to another API and is skipped -> Nothing, if the document is there on purpose.
