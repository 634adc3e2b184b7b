# The broker, the subscriptions and the policies of the shop.
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: pubsub}
spec: {type: pubsub.outrigger, version: v1, metadata: [{name: streams, value: accounts}]}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: orders-db}
spec: {type: state.outrigger, version: v1, metadata: [{name: actorStateStore, value: "true"}]}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: settings}
spec: {type: configuration.outrigger, version: v1, metadata: []}
---
apiVersion: dapr.io/v2alpha1
kind: Subscription
metadata: {name: placed}
spec:
  pubsubname: pubsub
  topic: placed
  deadLetterTopic: placed-dead
  routes: {default: /ship}
scopes: [shipping]
---
apiVersion: dapr.io/v1alpha1
kind: Resiliency
metadata: {name: shop}
spec:
  policies:
    circuitBreakers:
      usual: {maxRequests: 1, timeout: 5s, trip: consecutiveFailures > 20}
  targets:
    apps:
      payments: {circuitBreaker: usual}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: locks}
spec: {type: lock.outrigger, version: v1, metadata: []}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: profiles}
spec: {type: state.sharded, version: v1, metadata: [{name: shards, value: "embedded:a, embedded:b:3"}]}
scopes: [shipping]
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: visits}
spec: {type: state.replicated, version: v1, metadata: [{name: site, value: eu}, {name: secret, value: sixteen characters}]}
scopes: [shipping]
