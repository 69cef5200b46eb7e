# Three members on three nodes, with TLS, authentication and a backup. README.md shows how to create the Secrets.
# Without the names under tls and auth, `helm install` generates those four Secrets.
replicaCount: 3
podAntiAffinity: hard

# With Argo CD or `helm template`, give the day of the installation. After that day, pods that have lost all volumes wait
# instead of starting an empty cluster. `helm install` needs no date.
# bootstrapUntil: "YYYY-MM-DD"

persistence:
  # A member that rejoins keeps its old files beside the new ones.
  size: 20Gi

resources:
  requests:
    cpu: "1"
    memory: 4Gi
  limits:
    memory: 4Gi

tls:
  enabled: true
  serverSecret: balsa-server-tls
  peerSecret: balsa-peer-tls

auth:
  rootPasswordSecret: balsa-root
  jwtSecret: balsa-jwt

backup:
  # For a bucket, give its URL, and credentialsSecret instead of existingClaim.
  url: file:///backup
  existingClaim: balsa-backup
  keySecret: balsa-backup-key

networkPolicy:
  clientsFrom:
    - podSelector: {}
    - namespaceSelector:
        matchLabels:
          etcd-client: "true"

# Uncomment this if you run the Prometheus Operator.
# metrics:
#   podMonitor: {enabled: true}
#   prometheusRule: {enabled: true}
