apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "balsa.fullname" . }}-members
  {{- include "balsa.metadata" (dict "root" $) | nindent 2 }}
data:
  # Running members read these two files again, so a change restarts no pod.
  members: |
    {{- include "balsa.members" . | trim | nindent 4 }}
  rescue: {{ .Values.rescue | default "" | quote }}
  # A container reads this when it starts. It matters only to a member without data.
  cluster-state: {{ include "balsa.clusterState" . }}
