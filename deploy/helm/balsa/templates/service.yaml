# The address for clients. It leads only to members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "balsa.fullname" . }}
  {{- include "balsa.metadata" (dict "root" $ "annotations" .Values.service.annotations) | nindent 2 }}
spec:
  type: {{ .Values.service.type }}
  {{- if and (eq (int .Values.replicaCount) 1) (include "balsa.readinessDelaySeconds" . | int) }}
  # Clients of a single member have no other, so they do not wait for its delayed readiness probe.
  publishNotReadyAddresses: true
  {{- end }}
  selector:
    {{- include "balsa.selectorLabels" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
