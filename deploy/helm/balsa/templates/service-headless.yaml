# Gives each member a stable name.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "balsa.fullname" . }}-headless
  {{- include "balsa.metadata" (dict "root" $) | nindent 2 }}
spec:
  clusterIP: None
  # A member is not ready without a quorum, so the members must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "balsa.selectorLabels" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
