apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "balsa.fullname" . }}-members
  {{- /* The annotation tells the next upgrade whether it changes clusterState. */}}
  {{- $annotations := empty .Values.clusterState | ternary dict (dict "values/clusterState" .Values.clusterState) }}
  {{- include "balsa.metadata" (dict "root" $ "annotations" $annotations) | nindent 2 }}
data:
  # Running members read these two files again, so a change restarts no pod.
  members: |
    {{- $members := include "balsa.members" . | trim }}
    {{- $until := include "balsa.bootstrapUntil" . }}
    {{- $members | nindent 4 }}
    {{- /* The comment has no line of its own, because the chart of 0.1.7 counts each line as a member. */}}
    {{- if and $members $until }} # bootstrap-until: {{ $until }}{{ end }}
  rescue: {{ .Values.rescue | default "" | quote }}
  # A container reads this when it starts. It matters only to a member without data.
  cluster-state: {{ include "balsa.clusterState" . }}
