{{- if .Values.metrics.prometheusRule.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "balsa.fullname" . }}
  {{- include "balsa.metadata" (dict "root" $ "labels" .Values.metrics.prometheusRule.labels) | nindent 2 }}
spec:
  {{- /* A chart cannot read outside its directory. CI compares this copy with deploy/prometheus/alerts.yml. */}}
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
