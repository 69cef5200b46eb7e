{{- if .Values.tls.certManager.enabled }}
{{- $name := include "balsa.fullname" . }}
{{- $issuers := .Values.tls.certManager }}
{{- range $port := list "server" "peer" }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $port }}
  {{- include "balsa.metadata" (dict "root" $) | nindent 2 }}
spec:
  secretName: {{ include "balsa.secretName" (list $ (print $port "-tls")) | quote }}
  {{- if eq $port "peer" }}
  commonName: {{ $.Values.tls.peerCommonName | default "etcd-peer" | quote }}
  issuerRef: {{ $issuers.peerIssuerRef | default $issuers.issuerRef | toJson }}
  {{- else }}
  issuerRef: {{ toJson $issuers.issuerRef }}
  {{- end }}
  privateKey: {algorithm: ECDSA, size: 256}
  usages: [digital signature, server auth, client auth]
  {{- include "balsa.certificateNames" (list $ $port) | nindent 2 }}
{{- end }}
{{- end }}
