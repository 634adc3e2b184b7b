# Documents that are none of ours, empty, broken or fine: each is judged by itself.
---
---
# nothing but a comment
---
just a text
---
- a list
---
kind: Component
---
apiVersion: dapr.io/v1alpha1
metadata: {name: x}
---
apiVersion: apps/v1
kind: Deployment
---
apiVersion: dapr.io/v1alpha2
kind: Component
---
apiVersion: dapr.io/v1alpha1
kind: Componnet
---
apiVersion: dpar.io/v1alpha1
kind: Component
---
apiVersion: dapr.io/v1alpha1
kind: MCPServer
metadata: {name: tools}
spec: {anything: [goes]}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: broken
   indented: wrong
spec: {type: state.redis
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: twice, name: again}
spec: {type: state.redis}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: tagged}
spec: {type: !include state.redis}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: unknown-alias}
spec: *nowhere
---
? {a: b}
: complex key
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: fine}
spec: {type: state.redis}
---
apiVersion: dapr.io/v1alpha1
kind: COMPONENT
---
apiVersion: dapr.io/v1alpha1
kind: StateStore
---
port: 8080
---
apiVersion: dapr.io/v1alpha1
apiVersion: "dapr.io/v1alpha1"
kind: Component
metadata: {name: pasted}
metadata: {name: pasted}
spec: {type: state.redis}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: rounded}
spec: {type: state.redis, version: 1.10, version: 1.1}
---
apiVersion: dapr.io/v2alpha1
kind: Subscription
metadata: {name: quoted, annotations: {note: "“meant”", other: “a” and b}}
spec: {pubsubname: ‘bus’, topic: “orders”, routes: {default: /orders}}
#= 27:1 Other tools
#= 44:1 Component tagged
#= 57:1 Component fine
#= 70:1 Component pasted
#= 82:1 Subscription quoted
#= 6:1 warning OUTR-0108 a resource is a mapping, not a text -> Add `apiVersion: dapr.io/v1alpha1` and a `kind`, or move the file out of the resources folder.
#= 8:1 warning OUTR-0108 a resource is a mapping, not a list -> Add `apiVersion: dapr.io/v1alpha1` and a `kind`, or move the file out of the resources folder.
#= 10:1 error OUTR-0108 the document has no apiVersion -> Add `apiVersion: dapr.io/v1alpha1` and a `kind`, or move the file out of the resources folder.
#= 12:1 error OUTR-0108 the document has no kind -> Add `apiVersion: dapr.io/v1alpha1` and a `kind`, or move the file out of the resources folder.
#= 15:13 note OUTR-0111 Deployment of apps/v1 belongs to another API and is skipped -> Nothing, if the document is there on purpose.
#= 18:13 error OUTR-0110 the kind Component does not exist in dapr.io/v1alpha2 -> Write apiVersion: dapr.io/v1alpha1.
#= 22:7 error OUTR-0109 there is no kind Componnet in dapr.io/v1alpha1 -> Did you mean Component?
#= 24:13 error OUTR-0110 there is no API dpar.io/v1alpha1 -> Did you mean dapr.io/v1alpha1?
#= 28:7 note OUTR-0112 MCPServer tools is loaded but not supported -> Remove it, or expect it to have no effect.
#= 36:12 error OUTR-0104 mapping values are not allowed in this context -> Fix the line shown; often it is the indentation, a tab, or a missing quote on the line before.
#= 41:25 error OUTR-0106 the key "name" is given twice -> Remove one of the two.
#= 47:23 warning OUTR-0138 the tag !include is ignored -> Remove the tag.
#= 52:7 error OUTR-0104 while parsing node, found unknown anchor -> Fix the line shown; often it is the indentation, a tab, or a missing quote on the line before.
#= 54:3 error OUTR-0107 a key must be text -> Use plain text as keys, and let no alias refer to what it is part of.
#= 63:7 error OUTR-0109 there is no kind COMPONENT in dapr.io/v1alpha1 -> Did you mean Component?
#= 66:7 error OUTR-0109 there is no kind StateStore in dapr.io/v1alpha1 -> Use Component, Configuration, Subscription, Resiliency, HTTPEndpoint or WorkflowAccessPolicy; with outrigger.dev/v1, Saga or Workflow.
#= 68:1 warning OUTR-0108 the document has no apiVersion -> Add `apiVersion: dapr.io/v1alpha1` and a `kind`, or move the file out of the resources folder.
#= 80:42 error OUTR-0106 the key "version" is given twice -> Remove one of the two.
#= 85:20 warning OUTR-0152 the curly quotes count as part of the text -> Type straight quotes, or none.
#= 85:34 warning OUTR-0152 the curly quotes count as part of the text -> Type straight quotes, or none.
