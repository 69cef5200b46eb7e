# Uses the values that a parent chart or a platform team sets.
global:
  imageRegistry: mirror.example.com/team
  imagePullSecrets: [mirror, {name: registry}]
  storageClass: fast
imagePullSecrets: [{name: registry}]
commonLabels: {team: storage, app.kubernetes.io/name: ignored}
commonAnnotations: {owner: platform}
serviceAccount: {create: true, annotations: {role: backup}}
startupProbe: {failureThreshold: 900}
livenessProbe: {tcpSocket: {port: client}}
extraEnv: [{name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}]
extraContainers: [{name: sidecar, image: sidecar}]
extraInitContainers: [{name: prepare, image: prepare}]
