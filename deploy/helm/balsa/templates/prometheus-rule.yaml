{{- if .Values.metrics.prometheusRule.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "balsa.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "balsa.labels" . | nindent 4 }}
    {{- with .Values.metrics.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- /* A chart cannot read outside its directory. CI compares this copy with deploy/prometheus/alerts.yml. */}}
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
