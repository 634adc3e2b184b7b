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

# The volume of each node. An empty class is the default one.
storage:
  size: 10Gi
  className: ""

# required: each node on a machine of its own. preferred: for trials with fewer machines.
antiAffinity: required

# Of the nodes' pods.
resources:
  requests:
    cpu: 250m
    memory: 512Mi
nodeSelector: {}
tolerations: []
extraArgs: []

# A gateway for the routes in the ConfigMap outrigger-resources.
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

# Apps by their ids. Each gets a Deployment with the sidecar, and a disruption budget.
#   orders:
#     image: orders:1.0   # has to run as a user other than root
#     port: 8080
#     replicas: 2
#     # In place of replicas, with KEDA installed: one instance for so many waiting events, workflows and jobs.
#     autoscale: {min: 0, max: 10, backlog: 100}
#     env: []
#     resources: {}
apps: {}
