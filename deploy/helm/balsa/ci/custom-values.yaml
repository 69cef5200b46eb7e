# Uses the values that are passed on to Kubernetes.
replicaCount: 1
fullnameOverride: etcd
persistence: {enabled: false}
updateStrategy: {type: OnDelete}
autoCompaction: {mode: revision, retention: 1000000}
imagePullSecrets: [{name: registry}]
nodeSelector: {disk: ssd}
tolerations: [{operator: Exists}]
affinity: {nodeAffinity: {}}
topologySpreadConstraints: [{topologyKey: rack, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway}]
priorityClassName: high
serviceAccountName: backup
service: {annotations: {team: storage}}
podLabels: {team: storage}
podAnnotations: {team: storage}
extraArgs: [--log-level=debug]
extraEnv: [{name: TZ, value: UTC}]
extraVolumes: [{name: audit, emptyDir: {}}]
extraVolumeMounts: [{name: audit, mountPath: /audit}]
