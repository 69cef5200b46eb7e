{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "balsa.fullname" . }}
  {{- include "balsa.metadata" (dict "root" $) | nindent 2 }}
spec:
  # A drain may stop one member. maxUnavailable would count from the replicas, which can differ from the members.
  minAvailable: {{ sub (include "balsa.memberCount" .) 1 | max 0 }}
  {{- if and .Values.persistence.enabled (eq (include "balsa.memberCount" .) "1") }}
  # With a minimum of 0, the default policy would let an unready pod block a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  {{- end }}
  selector:
    matchLabels:
      {{- include "balsa.selectorLabels" . | nindent 6 }}
{{- end }}
