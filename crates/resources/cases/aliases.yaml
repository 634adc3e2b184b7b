apiVersion: dapr.io/v1alpha1
kind: Component
metadata: &head {name: a, labels: {x: &x y, z: *x}}
spec: {type: state.redis}
---
apiVersion: dapr.io/v1alpha1
kind: Resiliency
metadata: {name: r}
spec:
  policies:
    retries:
      base: &base {policy: constant, duration: 1s, maxRetries: 3}
      more: {<<: *base, maxRetries: 9}
      both: {<<: [{maxRetries: 1}, *base]}
      bad: {<<: 5}
---
a: &a [*a]
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: not-across-documents}
spec: *base
#= 1:1 Component a
#= 15:17 error OUTR-0114 << needs a mapping, not a number -> Write a value of the type that the message names.
#= 17:8 error OUTR-0107 the alias is inside the value it refers to -> Use plain text as keys, and let no alias refer to what it is part of.
#= 22:7 error OUTR-0104 while parsing node, found unknown anchor -> Fix the line shown; often it is the indentation, a tab, or a missing quote on the line before.
