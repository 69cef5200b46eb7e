apiVersion: v2
name: balsa
description: An etcd cluster that adds, replaces and removes its own members
type: application
version: 0.3.0
appVersion: 0.3.0
# The image has no shell, so the preStop hook needs the sleep action.
kubeVersion: ">=1.30.0-0"
keywords: [etcd, key-value, raft]
annotations:
  # The default of image.repository.
  repository: balsa
