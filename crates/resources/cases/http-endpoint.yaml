apiVersion: dapr.io/v1alpha1
kind: HTTPEndpoint
metadata: {name: github}
scopes: [shop]
spec:
  baseUrl: https://api.github.com
  headers:
  - {name: Accept-Language, value: en-US}
  - {name: Authorization, secretKeyRef: {name: token}}
  clientTLS:
    rootCA: {value: PEM}
    certificate: {secretKeyRef: {name: tls, key: crt}}
    privateKey: {secretKeyRef: {name: tls, key: key}}
    renegotiation: RenegotiateNever
  records: srv
  name: _api._tcp.github.com
  connections: {max: 50, perSecond: 10, maxAge: 5m, idleFor: 30s}
auth: {secretStore: vault}
---
apiVersion: dapr.io/v1alpha1
kind: HTTPEndpoint
metadata: {}
spec:
  baseUrl: api.github.com
  header: []
  clientTLS:
    certificate: {value: PEM}
    renegotiation: RenegotiateFreelyAsClient
---
apiVersion: dapr.io/v1alpha1
kind: HTTPEndpoint
metadata: {name: nothing}
spec: {clientTLS: {rootCA: {}, renegotiation: sometimes}}
---
apiVersion: dapr.io/v1alpha1
kind: HTTPEndpoint
metadata: {name: twice}
spec: {baseUrl: "http://a", records: srv, addresses: ["b:1"]}
---
apiVersion: dapr.io/v1alpha1
kind: HTTPEndpoint
metadata: {name: neither}
spec: {baseUrl: "http://a", records: mx, name: b}
#= 1:1 HttpEndpoint github
#= 22:11 error OUTR-0115 metadata.name is missing -> Add the field.
#= 24:12 error OUTR-0137 "api.github.com" is not an absolute http or https URL -> Write the whole URL, with its scheme.
#= 25:3 warning OUTR-0113 spec.header is not known and has no effect -> Did you mean headers?
#= 27:5 error OUTR-0115 spec.clientTLS.privateKey is missing -> Add the field.
#= 28:20 warning OUTR-0135 renegotiation has no effect: it does not exist in TLS 1.3 -> Remove it.
#= 33:7 error OUTR-0115 spec.baseUrl is missing -> Add the field.
#= 33:28 warning OUTR-0123 spec.clientTLS.rootCA has none of value, secretKeyRef and envRef -> Give exactly one of the three.
#= 33:47 error OUTR-0116 spec.clientTLS.renegotiation must be RenegotiateNever, RenegotiateOnceAsClient or RenegotiateFreelyAsClient, not "sometimes" -> Use one of the values that the message names.
#= 38:54 error OUTR-0116 spec.addresses cannot be combined with records: srv: both locate the service -> Use one of the values that the message names.
#= 43:38 error OUTR-0116 spec.records must be address or srv, not "mx" -> Use one of the values that the message names.
#= 43:48 warning OUTR-0135 spec.name has no effect without records: srv -> Remove it.
