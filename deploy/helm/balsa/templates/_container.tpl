{{/* The defaults of `etcdutl backup` and `etcdctl revert` in a pod, as JSON. */}}
{{- define "balsa.backupVariables" -}}
{{- $variables := dict }}
{{- if .Values.backup.url }}
  {{- $_ := set $variables "ETCDUTL_BACKUP_URL" .Values.backup.url }}
  {{- if not .Values.backup.unencrypted }}
    {{- $_ := set $variables "ETCDUTL_BACKUP_KEY_FILE" "/etc/etcd/backup/key" }}
  {{- end }}
  {{- /* The tools may use the cloud's identity only if the member may. */}}
  {{- range .Values.extraArgs }}
    {{- if regexMatch "^--?backup-cloud-metadata(=|$)" (toString .) }}
      {{- $_ := set $variables "ETCDUTL_BACKUP_CLOUD_METADATA" (regexReplaceAll "^[^=]*=?" . "" | default "true") }}
    {{- end }}
  {{- end }}
  {{- range .Values.extraEnv }}
    {{- if and (eq .name "ETCD_BACKUP_CLOUD_METADATA") .value }}
      {{- $_ := set $variables "ETCDUTL_BACKUP_CLOUD_METADATA" .value }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toJson $variables }}
{{- end }}

{{- define "balsa.container" -}}
{{- $scheme := include "balsa.scheme" . }}
{{- /* In a copy of these manifests in another namespace, the URL differs from the stored one, so the member waits. */}}
{{- $domain := printf "%s-headless.$(POD_NAMESPACE).svc.%s" (include "balsa.fullname" .) .Values.clusterDomain }}
{{- $url := printf "%s://$(POD_NAME).%s" $scheme $domain }}
{{- $peerScheme := include "balsa.peerScheme" . }}
{{- $secrets := include "balsa.secrets" . | fromJson -}}
image: {{ include "balsa.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
command: [/usr/local/bin/etcd]
args:
  - --name=$(POD_NAME)
  {{- /* The root of a volume belongs to another user and may contain lost+found. */}}
  - --data-dir=/var/lib/etcd/data
  - --members-file=/etc/etcd/members/members
  - --rescue-file=/etc/etcd/members/rescue
  - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
  - --listen-peer-urls={{ $peerScheme }}://0.0.0.0:2380
  - --listen-metrics-urls=http://0.0.0.0:2381
  - --advertise-client-urls={{ $url }}:2379
  - --initial-advertise-peer-urls={{ $peerScheme }}://$(POD_NAME).{{ $domain }}:2380
  - --initial-cluster-token={{ include "balsa.domain" . }}
  - --quota-backend-bytes={{ int64 .Values.quotaBackendBytes }}
  - --auto-compaction-mode={{ .Values.autoCompaction.mode }}
  {{- /* Helm would print a large number with an exponent. */}}
  - --auto-compaction-retention={{ toJson .Values.autoCompaction.retention | trimAll "\"" }}
  - --auto-repair
  {{- if .Values.tls.enabled }}
  - --cert-file=/etc/etcd/server/tls.crt
  - --key-file=/etc/etcd/server/tls.key
  {{- if .Values.tls.clientCertAuth }}
  - --trusted-ca-file=/etc/etcd/server/ca.crt
  - --client-cert-auth
  {{- end }}
  {{- end }}
  {{- if hasKey $secrets "peer-tls" }}
  - --peer-cert-file=/etc/etcd/peer/tls.crt
  - --peer-key-file=/etc/etcd/peer/tls.key
  - --peer-trusted-ca-file=/etc/etcd/peer/ca.crt
  - --peer-client-cert-auth
  {{- /* A sidecar or a masquerading node changes the source address. Under a shared CA, that address tells releases apart. */}}
  {{- if include "balsa.hasOwnPeerCa" . }}
  - --peer-skip-client-san-verification
  {{- end }}
  {{- with .Values.tls.peerCommonName }}
  - {{ print "--peer-cert-allowed-cn=" . | quote }}
  {{- end }}
  {{- end }}
  {{- if hasKey $secrets "root-password" }}
  - --root-password-file=/etc/etcd/root/password
  {{- end }}
  {{- if hasKey $secrets "jwt-key" }}
  - --auth-token=jwt,priv-key=/etc/etcd/jwt/key,sign-method=RS256,ttl=10m
  {{- end }}
  {{- if .Values.backup.url }}
  - {{ print "--backup-url=" .Values.backup.url | quote }}
  {{- if .Values.backup.unencrypted }}
  - --backup-unencrypted
  {{- else }}
  - --backup-key-file=/etc/etcd/backup/key
  {{- end }}
  {{- end }}
  {{- with .Values.emulatedVersion }}
  - {{ print "--emulated-version=" . | quote }}
  {{- end }}
  {{- range .Values.extraArgs }}
  - {{ quote . }}
  {{- end }}
env:
  - name: POD_NAME
    valueFrom:
      fieldRef:
        fieldPath: metadata.name
  - name: POD_NAMESPACE
    valueFrom:
      fieldRef:
        fieldPath: metadata.namespace
  - name: ETCD_INITIAL_CLUSTER_STATE
    valueFrom:
      configMapKeyRef:
        name: {{ include "balsa.fullname" . }}-members
        key: cluster-state
  {{- /* The ETCDCTL_ variables are for `kubectl exec POD -- etcdctl`. */}}
  {{- if .Values.tls.enabled }}
  - {name: ETCDCTL_ENDPOINTS, value: "{{ $url }}:2379"}
  - {name: ETCDCTL_CACERT, value: /etc/etcd/server/ca.crt}
  {{- end }}
  {{- if .Values.tls.clientCertAuth }}
  - {name: ETCDCTL_CERT, value: /etc/etcd/server/tls.crt}
  - {name: ETCDCTL_KEY, value: /etc/etcd/server/tls.key}
  {{- end }}
  {{- with include "balsa.secretName" (list . "root-password") }}
  - {name: ETCDCTL_USER, value: root}
  - name: ETCDCTL_PASSWORD
    valueFrom:
      secretKeyRef:
        name: {{ quote . }}
        key: password
  {{- end }}
  {{- /* Server-side apply rejects a variable that is defined twice. */}}
  {{- $backup := include "balsa.backupVariables" . | fromJson }}
  {{- range .Values.extraEnv }}
  {{- $_ := unset $backup .name }}
  {{- end }}
  {{- range $name, $value := $backup }}
  - {name: {{ $name }}, value: {{ quote $value }}}
  {{- end }}
  {{- range .Values.extraEnv }}
  {{- if ne .name "POD_NAMESPACE" }}
  {{- list . | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
{{- with .Values.backup.credentialsSecret }}
envFrom:
  - secretRef:
      name: {{ quote . }}
{{- end }}
ports:
  - {name: client, containerPort: 2379}
  - {name: peer, containerPort: 2380}
  - {name: metrics, containerPort: 2381}
{{- include "balsa.probes" . }}
lifecycle:
  {{- /* The member keeps serving until the nodes have removed it from the client Service. */}}
  preStop:
    sleep: {seconds: 5}
resources:
  {{- toYaml .Values.resources | nindent 2 }}
securityContext:
  {{- toYaml .Values.securityContext | nindent 2 }}
terminationMessagePolicy: FallbackToLogsOnError
{{- /* No mount has a subPath, because the kubelet would not update its files. */}}
volumeMounts:
  - {name: data, mountPath: /var/lib/etcd}
  - {name: members, mountPath: /etc/etcd/members, readOnly: true}
  - {name: tmp, mountPath: /tmp}
  {{- if .Values.tls.enabled }}
  - {name: server-tls, mountPath: /etc/etcd/server, readOnly: true}
  {{- end }}
  {{- if hasKey $secrets "peer-tls" }}
  - {name: peer-tls, mountPath: /etc/etcd/peer, readOnly: true}
  {{- end }}
  {{- if hasKey $secrets "root-password" }}
  - {name: root-password, mountPath: /etc/etcd/root, readOnly: true}
  {{- end }}
  {{- if hasKey $secrets "jwt-key" }}
  - {name: jwt-key, mountPath: /etc/etcd/jwt, readOnly: true}
  {{- end }}
  {{- if .Values.backup.keySecret }}
  - {name: backup-key, mountPath: /etc/etcd/backup, readOnly: true}
  {{- end }}
  {{- if .Values.backup.existingClaim }}
  - {name: backup, mountPath: /backup}
  {{- end }}
  {{- with .Values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}
