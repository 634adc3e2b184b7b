apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: bomb}
spec:
  a: &a [x, x, x, x, x, x, x, x, x, x]
  b: &b [*a, *a, *a, *a, *a, *a, *a, *a, *a, *a]
  c: &c [*b, *b, *b, *b, *b, *b, *b, *b, *b, *b]
  d: &d [*c, *c, *c, *c, *c, *c, *c, *c, *c, *c]
  e: &e [*d, *d, *d, *d, *d, *d, *d, *d, *d, *d]
  f: &f [*e, *e, *e, *e, *e, *e, *e, *e, *e, *e]
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: deep}
spec: [[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[1]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: too-deep-for-the-parser}
spec: [[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[1]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: survivor}
spec: {type: state.redis}
#= 22:1 Component survivor
#= 9:38 error OUTR-0105 the document expands to more than 100000 values -> Split the document, or write out the aliases that multiply each other.
#= 15:54 error OUTR-0105 the document nests more than 48 levels deep -> Split the document, or write out the aliases that multiply each other.
#= 20:63 error OUTR-0105 recursion limit exceeded -> Split the document, or write out the aliases that multiply each other.
