# Mistakes after which an app would be more open than its files say: each is an error.
apiVersion: dapr.io/v1alpha1
kind: WorkflowAccessPolicy
metadata: {name: rules}
spec:
  defaultAction: allow
  scopes: [pay]
  rules:
  - callers: [{appID: ""}]
    workflows:
    - {name: a, operations: []}
    - {name: "[a", operations: [shedule]}
    - {name: b, operations: [get], action: deny}
    - {name: c, operations: [get], except: d}
  - callers: [{appID: shop}]
  - activities: [{name: charge}]
---
apiVersion: dapr.io/v1alpha1
kind: WorkflowAccesPolicy
---
apiVersion: dapr.io/v1
kind: WorkflowAccessPolicy
---
apiVersion: dpar.io/v1alpha1
kind: WorkflowAccessPolicy
---
kind: WorkflowAccessPolicy
---
apiVersion: dapr.io/v1alpha1
kind: Configuration
spec:
  features: [{name: WorkflowHistorySigning, enabled: true}]
---
# These leave nothing open.
apiVersion: dapr.io/v1alpha1
kind: Configuration
metadata: {name: closed}
spec:
  features: [{name: WorkflowHistorySigning, enabled: false}]
#= 35:1 Configuration closed
#= 6:18 error OUTR-0116 spec.defaultAction must be deny, not "allow" -> Use one of the values that the message names.
#= 7:3 error OUTR-0146 spec.scopes is not known, and would restrict nothing -> Write scopes at the top level of the document, beside spec.
#= 9:16 error OUTR-0157 spec.rules[].callers[].appID is empty, so it would restrict nothing -> Give appID a value such as shop, or remove it if nothing is to be restricted.
#= 9:23 error OUTR-0115 spec.rules[0].callers[0].appID is missing -> Add the field.
#= 11:29 error OUTR-0115 spec.rules[0].workflows[0].operations is missing -> Add the field.
#= 12:14 error OUTR-0116 spec.rules[0].workflows[1].name: "[a" is not a pattern: write a class like [a-z], and \ before a literal [ or \ -> Use one of the values that the message names.
#= 12:32 error OUTR-0116 spec.rules[0].workflows[1].operations can have schedule, terminate, raise, pause, resume, purge, get or rerun, not "shedule" -> Did you mean schedule?
#= 13:44 error OUTR-0116 spec.rules[0].workflows[2].action must be allow, not "deny" -> Use one of the values that the message names.
#= 14:36 error OUTR-0146 spec.rules[0].workflows[3].except is not known, and would restrict nothing -> Correct the name, or remove the field.
#= 15:5 error OUTR-0115 spec.rules[1] has neither workflows nor activities -> Add the field.
#= 16:5 error OUTR-0115 spec.rules[2].callers is missing -> Add the field.
#= 19:7 error OUTR-0109 there is no kind WorkflowAccesPolicy in dapr.io/v1alpha1 -> Did you mean WorkflowAccessPolicy?
#= 21:13 error OUTR-0110 the kind WorkflowAccessPolicy does not exist in dapr.io/v1 -> Write apiVersion: dapr.io/v1alpha1.
#= 24:13 error OUTR-0110 there is no API dpar.io/v1alpha1 -> Did you mean dapr.io/v1alpha1?
#= 27:1 error OUTR-0108 the document has no apiVersion -> Add `apiVersion: dapr.io/v1alpha1` and a `kind`, or move the file out of the resources folder.
#= 32:21 error OUTR-0151 WorkflowHistorySigning is enabled, but this build does not sign workflow histories -> Remove the setting if the app may run without that protection.
