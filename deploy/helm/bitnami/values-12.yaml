# Runs Balsa under version 12 of Bitnami's etcd chart. Read README.md before you use this on an existing cluster.

# Without this, the chart refuses all images but Bitnami's.
global:
  security:
    allowInsecureImages: true

image:
  registry: registry.example.com
  repository: balsa
  tag: "0.3.0"
  digest: ""

# These are arguments, because a list in extraEnvVars would replace your own.
command: [etcd]
args:
  # For a switch, write the exact release of your Go etcd, such as 3.6.4.
  - --emulated-version=3.6
  - --auto-bootstrap

# You restart each pod yourself, and check its member before the next.
updateStrategy:
  type: OnDelete

# The chart's probes run scripts, and Balsa's image has no shell. The metrics port needs no certificate.
startupProbe:
  enabled: false
livenessProbe:
  enabled: false
readinessProbe:
  enabled: false
customLivenessProbe:
  httpGet: {path: /livez, port: metrics}
  periodSeconds: 30
  timeoutSeconds: 5
  failureThreshold: 5
customReadinessProbe:
  httpGet: {path: /readyz, port: metrics}
  periodSeconds: 5
  timeoutSeconds: 5
metrics:
  useSeparateEndpoint: true

# This job runs a script.
preUpgradeJob:
  enabled: false

# User 1001 owns the data. APISIX turns this setting off, and relies on the user of Bitnami's image.
containerSecurityContext:
  enabled: true
