apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  nmae: statestore
spec:
  type: sate.redis
  initTimeout: 5
  ignoreErrors: maybe
  scopes: [a]
  metadata:
  - name: redisHost
    value: a
    secretKeyRef: {name: s}
  - value: x
  - name: redishost
  - name: list
    value: b
    extra: 1
scopes: {a: b}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: a/b
spec:
  type: state.rediss
  metadata: none
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: no-spec
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: [1]
spec:
  type: redis
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: last}
spec: {type: pubsub.my-own, version: v1}
#= 40:1 Component last
#= 4:3 warning OUTR-0113 metadata.nmae is not known and has no effect -> Did you mean name?
#= 4:3 error OUTR-0115 metadata.name is missing -> Add the field.
#= 6:9 error OUTR-0120 the component type sate.redis belongs to no known block -> Did you mean state.redis?
#= 7:16 error OUTR-0117 spec.initTimeout: "5" is not a duration: a number has no unit (d, h, m, s, ms, us, ns) -> Write a number and a unit, such as 500ms, 5s or 1h30m, or the ISO form, such as PT5S.
#= 8:17 error OUTR-0114 spec.ignoreErrors needs true or false, not "maybe" -> Write a value of the type that the message names.
#= 9:3 error OUTR-0146 spec.scopes is not known, and would restrict nothing -> Write scopes at the top level of the document, beside spec.
#= 11:5 warning OUTR-0123 spec.metadata[0] has more than one of value, secretKeyRef and envRef -> Give exactly one of the three.
#= 14:5 error OUTR-0115 spec.metadata[1].name is missing -> Add the field.
#= 15:5 warning OUTR-0123 spec.metadata[2] has none of value, secretKeyRef and envRef -> Give exactly one of the three.
#= 15:5 warning OUTR-0122 spec.metadata "redishost" is given twice -> Remove one of the two.
#= 18:5 warning OUTR-0113 spec.metadata[3].extra is not known and has no effect -> Correct the name, or remove the field.
#= 19:9 error OUTR-0114 scopes needs a list, not a mapping -> Write a value of the type that the message names.
#= 24:9 error OUTR-0118 "a/b" cannot be a name -> Use letters, digits, dots and dashes.
#= 26:9 warning OUTR-0121 the component type state.rediss is not known -> Did you mean state.redis?
#= 27:13 error OUTR-0114 spec.metadata needs a list, not a text -> Write a value of the type that the message names.
#= 29:1 error OUTR-0115 spec is missing -> Add the field.
#= 36:11 error OUTR-0114 metadata needs a mapping, not a list -> Write a value of the type that the message names.
#= 36:11 error OUTR-0115 metadata.name is missing -> Add the field.
#= 38:9 error OUTR-0120 the component type redis belongs to no known block -> Correct the type.
