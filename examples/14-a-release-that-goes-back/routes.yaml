apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: orders}
spec:
  rules:
    - matches: [{path: {value: /orders}}]
      backendRefs: [{name: shop}]
