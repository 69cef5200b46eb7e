{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "balsa.fullname" . }}
  {{- include "balsa.metadata" (dict "root" $) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "balsa.selectorLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Only members use the peer port, because it permits writing any data.
    - ports:
        - {protocol: TCP, port: 2379}
        - {protocol: TCP, port: 2380}
      from:
        - podSelector:
            matchLabels:
              {{- include "balsa.selectorLabels" . | nindent 14 }}
    - ports:
        - {protocol: TCP, port: 2379}
      {{- with .Values.networkPolicy.clientsFrom }}
      from:
        {{- toYaml . | nindent 8 }}
        {{- if $.Values.console.enabled }}
        - podSelector:
            matchLabels:
              {{- include "balsa.consoleSelectorLabels" $ | nindent 14 }}
        {{- end }}
      {{- end }}
    # The metrics port serves no keys or values.
    - ports:
        - {protocol: TCP, port: 2381}
{{- end }}
