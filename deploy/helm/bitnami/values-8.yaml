# Runs Balsa under versions 6 to 9 of Bitnami's etcd chart. Read README.md before you use this on an existing cluster.

image:
  registry: registry.example.com
  repository: balsa
  tag: "0.3.0"
  digest: ""

# These are arguments, because a list in extraEnvVars would replace your own.
command: [etcd]
args:
  # For a switch, write the exact release of your Go etcd, such as 3.5.16.
  - --emulated-version=3.5
  - --auto-bootstrap
  - --listen-metrics-urls=http://0.0.0.0:2381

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
  httpGet: {path: /livez, port: 2381}
  periodSeconds: 30
  timeoutSeconds: 5
  failureThreshold: 5
customReadinessProbe:
  httpGet: {path: /readyz, port: 2381}
  periodSeconds: 5
  timeoutSeconds: 5

# This drops the hook from new pods. Running pods still have it.
removeMemberOnContainerTermination: false

# User 1001 owns the data. APISIX turns this setting off, and relies on the user of Bitnami's image.
containerSecurityContext:
  enabled: true
