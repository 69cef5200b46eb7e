# These defaults run on a single node. Clients must log in, and peers use TLS. There is no TLS for clients, and no backup.
# See values-production.yaml and README.md.

# Does without the root password, the key for tokens and TLS between peers, unless other values ask for them. Whoever
# reaches a pod may then read and change all keys. This is for clients that cannot log in, such as Milvus.
insecure: false

# The number of pods, at most 7. Prefer an odd number. 0 pauses the cluster, and keeps its members and volumes.
replicaCount: 3
# Makes only the first pods members, to stage a shrink. 0 means all pods.
memberCount: 0
# Pods that are all empty may bootstrap a cluster until this time, such as 2027-02-05T12:00:00Z, or until the end of this
# day in UTC, such as "2027-02-05". Midnight UTC also means the whole day that it begins. By default, they may for an hour
# after `helm install`, or until an upgrade finds that a pod has been ready.
# With Argo CD or `helm template`, set this value or `clusterState: existing`.
bootstrapUntil: ""
# "existing" forbids a bootstrap, so that empty pods wait for data. Changing it to "new" permits one for an hour, unless
# bootstrapUntil is set. The default is "new" for an installation and until bootstrapUntil, and otherwise "existing".
clusterState: ""
# The code for disaster recovery that the logs offer after the loss of most or all volumes, or damage to the only one.
rescue: ""

# A parent chart shares these values. A registry that you name under image, and persistence.storageClass, win.
global:
  imageRegistry: ""
  # These are added to imagePullSecrets.
  imagePullSecrets: []
  # This applies only to a new StatefulSet. defaultStorageClass is another name for it.
  storageClass: ""

image:
  # This replaces the registry in the repository, if that has one.
  registry: ""
  repository: balsa
  # The default is the appVersion of the chart.
  tag: ""
  # A digest, such as sha256:1a2b..., replaces the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Kubernetes does not let these values change after the installation. README.md shows how to grow the volumes.
persistence:
  # Without persistence, a member loses its data with its pod, and by default empty pods may always bootstrap.
  enabled: true
  # Choose a class of SSDs, because each write waits for an fsync. Empty means the default class, and "-" none.
  storageClass: ""
  accessModes: [ReadWriteOnce]
  size: 10Gi

# Set no CPU limit, because throttling delays heartbeats.
resources:
  requests:
    cpu: 100m
    memory: 128Mi

# Raise the memory and the size of the volumes together with the quota.
quotaBackendBytes: 2147483648
autoCompaction:
  mode: periodic
  # Set "0" if the client compacts the history itself, as kube-apiserver does.
  retention: 1h

# The release of Go etcd 3.5 or 3.6 that the data comes from, such as "3.5.16". That release can read the data for as
# long as this is set. Removing it raises the cluster version to 3.7.
emulatedVersion: ""

tls:
  # TLS for clients, and also for the peers of an insecure release. It is off by default, but only an explicit false
  # switches it off in a release that has it.
  # enabled: true

  # Secrets with the keys tls.crt, tls.key and ca.crt. By default, the chart or cert-manager generates NAME-server-tls and
  # NAME-peer-tls. The chart fails if you name a Secret for a port without TLS.
  serverSecret: ""
  peerSecret: ""
  # Whether clients need a certificate (mutual TLS). Peers always do.
  clientCertAuth: false
  # The peer port accepts only this common name. Leave it empty only if the peers have a CA of their own.
  peerCommonName: etcd-peer
  certManager:
    enabled: false
    # An issuer that provides ca.crt, for example {name: my-ca, kind: ClusterIssuer}.
    issuerRef: {}
    # The issuer of the peer certificate. The default is issuerRef.
    peerIssuerRef: {}
    # Further names and addresses in the server certificate, such as those of a load balancer. They also apply to a
    # certificate that the chart generates.
    extraDnsNames: []
    extraIpAddresses: []

# By default, the chart generates NAME-root and NAME-jwt.
auth:
  # A Secret with the key "password". It enables authentication, but only at the first start of a new or restored cluster.
  rootPasswordSecret: ""
  # A Secret with the key "key", an RSA private key in PEM. Members sign tokens with it, which then outlive a restart.
  jwtSecret: ""

backup:
  # s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///backup. Each cluster needs its own URL.
  url: ""
  # A Secret with the key "key", from `etcdutl backup keygen`. Keep a copy outside of Kubernetes.
  keySecret: ""
  unencrypted: false
  # A ReadWriteMany claim, which all pods mount at /backup. Kubernetes usually does not apply fsGroup to such a volume,
  # so make it writable for the user or group of podSecurityContext.
  existingClaim: ""
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""

updateStrategy:
  # With OnDelete, a pod gets new settings only when you delete it.
  type: RollingUpdate
# A replaced pod has a new address. A rollout waits until the old one has expired from DNS caches.
# Before Kubernetes 1.34 and from 1.37 on, this delays the readiness probe, so give `helm template` your --kube-version.
minReadySeconds: 30
podDisruptionBudget:
  enabled: true

# Fields that replace those in templates/_probes.tpl, such as {failureThreshold: 900}. {enabled: false} drops a probe.
startupProbe: {}
livenessProbe: {}
# Rollouts rely on this probe to keep the quorum.
readinessProbe: {}

service:
  type: ClusterIP
  annotations: {}
clusterDomain: cluster.local
networkPolicy:
  # Admits only members to the peer port, if the network plugin enforces policies.
  enabled: true
  # Who may use the client port, as in the field "from" of a NetworkPolicy. Empty admits all.
  clientsFrom: []

# A web page at NAME-console:2390, where each visitor logs in as a user of etcd. README.md shows how to reach it.
console:
  enabled: false
  # Whether visitors may change the keys that their roles permit.
  allowWrites: false
  # Whether root may change users and roles, and revoke leases.
  allowAdmin: false
  # A Secret with the keys tls.crt and tls.key, which browsers see. With cert-manager, the default is NAME-console-tls.
  tlsSecret: ""
  # Serves plain HTTP instead, for an Ingress that provides TLS. Admit only that with visitorsFrom.
  behindTlsProxy: false
  # With tls.clientCertAuth: a Secret like tlsSecret, with the same default, for a client certificate that names no user.
  clientSecret: ""
  # Who may connect, as in the field "from" of a NetworkPolicy. Empty admits all.
  visitorsFrom: []
  # The default requests 10m of a CPU and 64Mi.
  resources: {}
  # Further flags of `etcdctl console`.
  extraArgs: []

# Both need the Prometheus Operator.
metrics:
  podMonitor:
    enabled: false
    labels: {}
  # The alerts cover all etcd clusters that a Prometheus scrapes, so enable them in only one release.
  prometheusRule:
    enabled: false
    labels: {}

# "soft" prefers a node for each member, and "hard" requires it. The value affinity replaces this rule.
podAntiAffinity: soft
affinity: {}
# The default prefers a zone for each member.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""

# On OpenShift, which assigns its own ids, the chart omits those that are 65532.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # The default policy would make all files accessible to the group at each start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
# An account can give the backup a cloud identity. Members do not use the Kubernetes API.
serviceAccount:
  create: false
  # The default for a created account is the name of the StatefulSet.
  name: ""
  annotations: {}
# The same as serviceAccount.name.
serviceAccountName: ""

nameOverride: ""
fullnameOverride: ""
# All objects of the chart get these. The pods get the labels too.
commonLabels: {}
commonAnnotations: {}
podLabels: {}
podAnnotations: {}
# Further flags of etcd, for example [--log-level=debug]. Helm replaces the whole list with each change.
extraArgs: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
extraContainers: []
extraInitContainers: []
