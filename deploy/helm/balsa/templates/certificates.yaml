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
  secretName: {{ include "balsa.tlsSecret" (list $ $port) | quote }}
  {{- if eq $port "peer" }}
  commonName: {{ $.Values.tls.peerCommonName | default "etcd-peer" | quote }}
  issuerRef: {{ $issuers.peerIssuerRef | default $issuers.issuerRef | toJson }}
  {{- else }}
  issuerRef: {{ toJson $issuers.issuerRef }}
  {{- end }}
  privateKey: {algorithm: ECDSA, size: 256}
  usages: [digital signature, server auth, client auth]
  # All seven possible pods are named, so that scaling needs no new certificate.
  dnsNames:
    {{- range until 7 }}
    - {{ $name }}-{{ . }}.{{ include "balsa.domain" $ }}
    {{- end }}
    {{- if eq $port "server" }}
    - {{ $name }}
    - {{ $name }}.{{ $.Release.Namespace }}
    - {{ $name }}.{{ $.Release.Namespace }}.svc
    - {{ $name }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
    - localhost
    {{- range $.Values.tls.certManager.extraDnsNames }}
    - {{ quote . }}
    {{- end }}
  ipAddresses:
    - 127.0.0.1
    {{- range $.Values.tls.certManager.extraIpAddresses }}
    - {{ quote . }}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
