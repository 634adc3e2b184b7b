apiVersion: v2
name: outrigger
description: An Outrigger cluster, and apps with the sidecar beside them
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.30.0-0"
