{{- include "balsa.checkValues" . }}
{{- include "balsa.checkIgnoredValues" . }}
{{- include "balsa.checkSecrets" . }}
{{- include "balsa.checkBootstrap" . }}
{{- include "balsa.checkImmutableFields" . }}
{{- include "balsa.checkClientTls" . }}
{{- include "balsa.checkPeerUrls" . }}
{{- include "balsa.checkEmulation" . }}
{{- include "balsa.checkQuorum" . }}
{{- include "balsa.checkShrink" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "balsa.fullname" . }}
  {{- /* The checksum tells the next upgrade whether it restarts the pods. */}}
  {{- $checksum := dict "checksum/pod" (include "balsa.pod" . | sha256sum) }}
  {{- include "balsa.metadata" (dict "root" $ "annotations" $checksum) | nindent 2 }}
spec:
  replicas: {{ int .Values.replicaCount }}
  serviceName: {{ include "balsa.fullname" . }}-headless
  # The first pod cannot become ready alone, so all must start at once.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ .Values.updateStrategy.type }}
    {{- $isEager := include "balsa.hasEagerRollouts" . }}
    {{- if and $isEager (eq .Values.updateStrategy.type "RollingUpdate") }}
    rollingUpdate: {partition: 0}
    {{- end }}
  minReadySeconds: {{ if $isEager }}0{{ else }}{{ int .Values.minReadySeconds }}{{ end }}
  selector:
    matchLabels:
      {{- include "balsa.selectorLabels" . | nindent 6 }}
  template:
    {{- include "balsa.pod" . | nindent 4 }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: {{ toJson .Values.persistence.accessModes }}
        {{- with include "balsa.storageClass" . }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size | quote }}
  {{- end }}
