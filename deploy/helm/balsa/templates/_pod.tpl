{{/* The pod template. Each change restarts all pods, so it must not depend on the size, clusterState, bootstrapUntil or rescue. */}}
{{- define "balsa.pod" -}}
metadata:
  labels:
    {{- $selector := include "balsa.selectorLabels" . | fromYaml }}
    {{- merge $selector (.Values.podLabels | default dict) (.Values.commonLabels | default dict) | toYaml | nindent 4 }}
  {{- with .Values.podAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  automountServiceAccountToken: false
  {{- /* The variables of a Service named etcd would begin with ETCD_, like those that set flags. */}}
  enableServiceLinks: false
  terminationGracePeriodSeconds: 60
  {{- with include "balsa.imagePullSecrets" . | fromJsonArray }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with include "balsa.serviceAccountName" . }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  {{- range $field := list "nodeSelector" "priorityClassName" "tolerations" }}
  {{- if get $.Values $field }}
  {{- pick $.Values $field | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
  affinity:
    {{- if .Values.affinity }}
    {{- toYaml .Values.affinity | nindent 4 }}
    {{- else if eq .Values.podAntiAffinity "hard" }}
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              {{- include "balsa.selectorLabels" . | nindent 14 }}
    {{- else }}
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels:
                {{- include "balsa.selectorLabels" . | nindent 16 }}
    {{- end }}
  topologySpreadConstraints:
    {{- if .Values.topologySpreadConstraints }}
    {{- toYaml .Values.topologySpreadConstraints | nindent 4 }}
    {{- else }}
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels:
          {{- include "balsa.selectorLabels" . | nindent 10 }}
    {{- end }}
  securityContext:
    {{- include "balsa.podSecurityContext" . | nindent 4 }}
  {{- with .Values.extraInitContainers }}
  initContainers:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  containers:
    - name: etcd
      {{- include "balsa.container" . | nindent 6 }}
    {{- with .Values.extraContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  volumes:
    - name: members
      configMap:
        name: {{ include "balsa.fullname" . }}-members
    - name: tmp
      emptyDir: {}
    {{- if not .Values.persistence.enabled }}
    - name: data
      emptyDir: {}
    {{- end }}
    {{- range $volume := list "server-tls" "peer-tls" }}
    {{- with include "balsa.secretName" (list $ $volume) }}
    - name: {{ $volume }}
      secret:
        secretName: {{ quote . }}
        defaultMode: 0440
    {{- end }}
    {{- end }}
    {{- with include "balsa.secretName" (list . "root-password") }}
    - name: root-password
      secret:
        secretName: {{ quote . }}
        items: [{key: password, path: password}]
        defaultMode: 0440
    {{- end }}
    {{- with include "balsa.secretName" (list . "jwt-key") }}
    - name: jwt-key
      secret:
        secretName: {{ quote . }}
        items: [{key: key, path: key}]
        defaultMode: 0440
    {{- end }}
    {{- with .Values.backup.keySecret }}
    - name: backup-key
      secret:
        secretName: {{ quote . }}
        items: [{key: key, path: key}]
        defaultMode: 0440
    {{- end }}
    {{- with .Values.backup.existingClaim }}
    - name: backup
      persistentVolumeClaim:
        claimName: {{ quote . }}
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}

{{/* OpenShift assigns the ids, and rejects those of the image. */}}
{{- define "balsa.podSecurityContext" -}}
{{- $context := .Values.podSecurityContext | default dict }}
{{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
  {{- range $id := list "runAsUser" "runAsGroup" "fsGroup" }}
    {{- if eq (get $context $id | int) 65532 }}
      {{- $context = omit $context $id }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toYaml $context }}
{{- end }}
