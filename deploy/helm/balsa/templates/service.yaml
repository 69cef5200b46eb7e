# The address for clients. It leads only to members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "balsa.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "balsa.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "balsa.selectorLabels" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
