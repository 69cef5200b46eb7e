# The defaults of version 0.1.3, which `helm upgrade --reuse-values` carries over. Never change them.
replicaCount: 3
memberCount: 0
clusterState: ""
rescue: ""
image:
  repository: balsa
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
persistence:
  enabled: true
  storageClass: ""
  accessModes: [ReadWriteOnce]
  size: 10Gi
resources:
  requests:
    cpu: 100m
    memory: 128Mi
quotaBackendBytes: 2147483648
autoCompaction:
  mode: periodic
  retention: 1h
tls:
  enabled: false
  serverSecret: ""
  peerSecret: ""
  clientCertAuth: false
  peerCommonName: etcd-peer
  certManager:
    enabled: false
    issuerRef: {}
    peerIssuerRef: {}
auth:
  rootPasswordSecret: ""
backup:
  url: ""
  keySecret: ""
  unencrypted: false
  existingClaim: ""
  credentialsSecret: ""
updateStrategy:
  type: RollingUpdate
minReadySeconds: 30
podDisruptionBudget:
  enabled: true
service:
  type: ClusterIP
  annotations: {}
clusterDomain: cluster.local
networkPolicy:
  enabled: true
  clientsFrom: []
metrics:
  podMonitor:
    enabled: false
    labels: {}
  prometheusRule:
    enabled: false
    labels: {}
podAntiAffinity: soft
affinity: {}
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
serviceAccountName: ""
nameOverride: ""
fullnameOverride: ""
podLabels: {}
podAnnotations: {}
extraArgs: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
