{{- if .Values.console.enabled }}
{{- $console := .Values.console }}
{{- $cluster := include "balsa.fullname" . }}
{{- $name := print $cluster "-console" }}
{{- $domain := printf "%s.svc.%s" .Release.Namespace .Values.clusterDomain }}
{{- $selector := include "balsa.consoleSelectorLabels" . | fromYaml }}
{{- $hasTls := or $console.tlsSecret (not $console.behindTlsProxy) }}
{{- $issued := print $name "-tls" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  {{- include "balsa.metadata" (dict "root" $ "labels" $selector) | nindent 2 }}
spec:
  # Sessions are in the memory of one pod.
  replicas: 1
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge dict $selector (.Values.commonLabels | default dict) | toYaml | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with include "balsa.imagePullSecrets" . | fromJsonArray }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- range $field := list "nodeSelector" "tolerations" }}
      {{- if get $.Values $field }}
      {{- pick $.Values $field | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      securityContext:
        {{- include "balsa.podSecurityContext" . | nindent 8 }}
      containers:
        - name: console
          image: {{ include "balsa.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/usr/local/bin/etcdctl, console]
          args:
            - --login
            - --listen=0.0.0.0:2390
            - --endpoints={{ include "balsa.scheme" . }}://{{ $cluster }}.{{ $domain }}:2379
            {{- if .Values.tls.enabled }}
            - --cacert=/etc/console/ca/ca.crt
            {{- end }}
            {{- if .Values.tls.clientCertAuth }}
            - --cert=/etc/console/client/tls.crt
            - --key=/etc/console/client/tls.key
            {{- end }}
            {{- if $hasTls }}
            - --tls-cert-file=/etc/console/tls/tls.crt
            - --tls-key-file=/etc/console/tls/tls.key
            {{- end }}
            {{- if $console.behindTlsProxy }}
            - --behind-tls-proxy
            {{- end }}
            {{- if $console.allowWrites }}
            - --allow-writes
            {{- end }}
            {{- if $console.allowAdmin }}
            - --allow-admin
            {{- end }}
            {{- range $console.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: web, containerPort: 2390}
          readinessProbe:
            httpGet: {path: /, port: web, scheme: {{ if $hasTls }}HTTPS{{ else }}HTTP{{ end }}}
          resources:
            {{- $console.resources | default (dict "requests" (dict "cpu" "10m" "memory" "64Mi")) | toYaml | nindent 12 }}
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.tls.enabled }}
            - {name: ca, mountPath: /etc/console/ca, readOnly: true}
            {{- end }}
            {{- if .Values.tls.clientCertAuth }}
            - {name: client, mountPath: /etc/console/client, readOnly: true}
            {{- end }}
            {{- if $hasTls }}
            - {name: tls, mountPath: /etc/console/tls, readOnly: true}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        {{- if .Values.tls.enabled }}
        # The console does not get the key of the members.
        - name: ca
          secret:
            secretName: {{ include "balsa.secretName" (list $ "server-tls") | quote }}
            items: [{key: ca.crt, path: ca.crt}]
            defaultMode: 0440
        {{- end }}
        {{- if .Values.tls.clientCertAuth }}
        - name: client
          secret:
            secretName: {{ $console.clientSecret | default $issued | quote }}
            defaultMode: 0440
        {{- end }}
        {{- if $hasTls }}
        - name: tls
          secret:
            secretName: {{ $console.tlsSecret | default $issued | quote }}
            defaultMode: 0440
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  {{- include "balsa.metadata" (dict "root" $ "labels" $selector) | nindent 2 }}
spec:
  type: ClusterIP
  selector:
    {{- toYaml $selector | nindent 4 }}
  ports:
    - {name: {{ if $hasTls }}https{{ else }}http{{ end }}, port: 2390, targetPort: web}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  {{- include "balsa.metadata" (dict "root" $ "labels" $selector) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {protocol: TCP, port: 2390}
      {{- with $console.visitorsFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- $lacksSecret := or (and $hasTls (not $console.tlsSecret)) (and .Values.tls.clientCertAuth (not $console.clientSecret)) }}
{{- if and .Values.tls.certManager.enabled $lacksSecret }}
---
# Without a common name, this certificate stands for no user of etcd.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  {{- include "balsa.metadata" (dict "root" $ "labels" $selector) | nindent 2 }}
spec:
  secretName: {{ $issued }}
  issuerRef: {{ toJson .Values.tls.certManager.issuerRef }}
  privateKey: {algorithm: ECDSA, size: 256}
  usages: [digital signature, server auth, client auth]
  dnsNames:
    - {{ $name }}.{{ .Release.Namespace }}.svc
    - {{ $name }}.{{ $domain }}
    - localhost
{{- end }}
{{- end }}
