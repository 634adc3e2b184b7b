# Built from deploy/Dockerfile. Empty: outrigger, tagged with the chart's appVersion.
image: ""
imagePullSecrets: []

# Nodes of the cluster: 3 or 5.
replicas: 3

# A Secret with at least 32 characters under the key cluster-secret, and a token under admin-token. Empty: the chart
# generates one, named as the release.
existingSecret: ""

# Whether the generated Secret has an admin token. Without one, every app can pause, skip, discard, change flags and so on.
adminToken: true

# Whether an autoscaler needs a token of the namespace whose backlog it reads. It needs the controller.
privateBacklog: false

# The volume of each node. An empty class is the default one.
storage:
  size: 10Gi
  className: ""

# required: each node on a machine of its own. preferred: for trials with fewer machines.
antiAffinity: required

# required: the nodes are spread evenly over at least three zones, or wait. preferred: where possible.
zoneSpread: preferred

# Of the nodes' and the controller's pods.
priorityClassName: ""

# Of the nodes' pods.
resources:
  requests:
    cpu: 250m
    memory: 512Mi
nodeSelector: {}
tolerations: []
extraArgs: []
podLabels: {}
podAnnotations: {}
# An existing service account, such as one with a cloud identity for backups.
serviceAccountName: ""

# Lets one upgrade go ahead that the chart has refused as risky. The refusal gives the number.
confirmRevision: 0

# With the controller: whether a ValidatingAdmissionPolicy refuses a `kubectl rollout restart` that would stop the store.
guardRestarts: true

# Scheduled backups of the store.
backups:
  # s3://BUCKET/PREFIX, az://CONTAINER/PREFIX, or the name of a folder on the claim. Empty: no backups.
  to: ""
  # For a folder: an existing claim that all nodes can mount (ReadWriteMany).
  claim: ""
  # For a bucket: a Secret whose keys become variables of the nodes, such as AWS_ACCESS_KEY_ID.
  secret: ""
  # Public age keys to which backups are encrypted.
  recipients: []
  # The time between incremental backups, the time between full backups, and how far back a restore can go.
  every: 1m
  fullEvery: 1d
  keep: 7d

# It injects sidecars, and serves Components and other resources to them. One release in a Kubernetes cluster can have it.
controller:
  # true, false or auto. With auto, `helm install` adds the controller unless another release has it or the namespace is `default`.
  # `helm upgrade` keeps what the release has, and `helm template` and Argo CD leave the controller out.
  enabled: auto
  replicas: 2
  logLevel: info
  resources:
    requests:
      cpu: 50m
      memory: 160Mi
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  # Of injected sidecars, unless a pod's annotations say otherwise. Empty: requests of 50m and 64Mi.
  sidecarResources: {}
  sidecarPullPolicy: ""

# Existing namespaces whose service account `default` may read their Secrets, through the secret store `kubernetes`.
secretReader:
  namespaces: []

# Without the controller: a gateway for the routes in the ConfigMap outrigger-resources.
gateway:
  enabled: false
  replicas: 2
  serviceType: LoadBalancer
  # Each port of the Service, and the port of the listener behind it. Without a Gateway resource, that is 8080.
  ports: [{port: 80, listener: 8080}]
  # The Secrets that certificateRefs names.
  tlsSecrets: []
  resources: {}
  extraArgs: []

# Apps by their ids. Each gets a Deployment with a sidecar that does not use the controller, and a disruption budget.
#   orders:
#     image: orders:1.0   # has to run as a user other than root
#     port: 8080
#     replicas: 2
#     # In place of replicas, with KEDA installed: one instance for so many waiting events, workflows and jobs.
#     autoscale: {min: 0, max: 10, backlog: 100}
#     env: []
#     # For the envRef of components, such as the address of a store of its workflows.
#     sidecarEnv:
#       - {name: WORKFLOW_STORE_A, valueFrom: {secretKeyRef: {name: workflow-stores, key: a}}}
#     resources: {}
#     sidecarResources: {requests: {cpu: 50m, memory: 64Mi}}
apps: {}
