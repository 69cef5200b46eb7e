{{- define "balsa.name" -}}
{{ .Values.nameOverride | default .Chart.Name }}
{{- end }}

{{/* A StatefulSet with a name of more than 52 characters cannot label its pods. */}}
{{- define "balsa.fullname" -}}
{{- $name := include "balsa.name" . }}
{{- $default := contains $name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $name) }}
{{- .Values.fullnameOverride | default $default | trunc 52 | trimSuffix "-" }}
{{- end }}

{{- define "balsa.selectorLabels" -}}
app.kubernetes.io/name: {{ include "balsa.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "balsa.labels" -}}
{{ include "balsa.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{- define "balsa.scheme" -}}
{{ .Values.tls.enabled | ternary "https" "http" }}
{{- end }}

{{/* The domain in which each pod has its name. */}}
{{- define "balsa.domain" -}}
{{ include "balsa.fullname" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The name of a TLS Secret. Takes a list of the root context and "server" or "peer". */}}
{{- define "balsa.tlsSecret" -}}
{{- $root := first . }}
{{- $port := last . }}
{{- get $root.Values.tls (print $port "Secret") | default (printf "%s-%s-tls" (include "balsa.fullname" $root) $port) }}
{{- end }}

{{/* Without persistence, there are no volumes to wait for. */}}
{{- define "balsa.clusterState" -}}
{{ .Values.clusterState | default (or .Release.IsInstall (not .Values.persistence.enabled) | ternary "new" "existing") }}
{{- end }}

{{/* The members file that Kubernetes has now. It is empty in an installation and in `helm template`. */}}
{{- define "balsa.liveMembers" -}}
{{- $name := printf "%s-members" (include "balsa.fullname" .) }}
{{- lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" "members" "" | trim }}
{{- end }}

{{- define "balsa.liveMemberCount" -}}
{{ include "balsa.liveMembers" . | splitList "\n" | compact | len }}
{{- end }}

{{/* A pause keeps the list, so that the guards know the size afterwards. Members ignore an empty list. */}}
{{- define "balsa.memberCount" -}}
{{- if int .Values.replicaCount }}
  {{- int .Values.memberCount | default (int .Values.replicaCount) }}
{{- else }}
  {{- include "balsa.liveMemberCount" . }}
{{- end }}
{{- end }}

{{- define "balsa.members" -}}
{{- range until (include "balsa.memberCount" . | int) }}
  {{- $pod := printf "%s-%d" (include "balsa.fullname" $) . }}
  {{- printf "%s=%s://%s.%s:2380\n" $pod (include "balsa.scheme" $) $pod (include "balsa.domain" $) }}
{{- end }}
{{- end }}
