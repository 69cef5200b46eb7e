{{- if .Values.metrics.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "balsa.fullname" . }}
  {{- include "balsa.metadata" (dict "root" $ "labels" .Values.metrics.podMonitor.labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "balsa.selectorLabels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: 30s
      relabelings:
        # The alerts need a job for each cluster, with "etcd" in its name.
        - action: replace
          targetLabel: job
          replacement: etcd/{{ .Release.Namespace }}/{{ include "balsa.fullname" . }}
        # Unlike its address, the name of a pod outlasts a restart.
        - action: replace
          targetLabel: instance
          sourceLabels: [__meta_kubernetes_pod_name]
{{- end }}
