{{/*
The Secrets that the pods mount, as JSON. Its keys are the names of the volumes: root-password, jwt-key, peer-tls and
server-tls. A key is absent if the pods do without that Secret. Each entry has a name, the value that could name it, and
a source:

  named     The values or cert-manager provide it.
  kept      It exists.
  new       This operation generates it.
  unknown   Helm cannot look, so a generated Secret would differ in each run.
  missing   It does not exist, and a new one may not fit the data or the running pods.
*/}}
{{- define "balsa.secrets" -}}
{{- /* Many templates need the result, and each lookup is a request. */}}
{{- if not (hasKey . "balsaSecrets") }}
  {{- $_ := set . "balsaSecrets" (include "balsa.chooseSecrets" .) }}
{{- end }}
{{- .balsaSecrets }}
{{- end }}

{{- define "balsa.chooseSecrets" -}}
{{- $name := include "balsa.fullname" . }}
{{- $auth := .Values.auth }}
{{- $tls := .Values.tls }}
{{- $isSecure := not .Values.insecure }}
{{- $isRunning := include "balsa.livePodSpec" . | fromJson | empty | not }}
{{- $mounted := include "balsa.liveSecretNames" . | fromJson }}

{{- /* A running release gains only what its values ask for. A key for tokens comes with a new root password. */}}
{{- $gainsPassword := and $auth.rootPasswordSecret (not (get $mounted "root-password")) }}
{{- $candidates := list
  (dict "volume" "root-password" "suffix" "root" "value" "auth.rootPasswordSecret" "named" $auth.rootPasswordSecret
    "isRequested" $auth.rootPasswordSecret "isDefault" true)
  (dict "volume" "jwt-key" "suffix" "jwt" "value" "auth.jwtSecret" "named" $auth.jwtSecret
    "isRequested" (or $auth.jwtSecret (and $isSecure $gainsPassword)) "isDefault" true)
  (dict "volume" "peer-tls" "suffix" "peer-tls" "value" "tls.peerSecret" "named" $tls.peerSecret
    "isRequested" $tls.enabled "isDefault" true "isIssued" $tls.certManager.enabled)
  (dict "volume" "server-tls" "suffix" "server-tls" "value" "tls.serverSecret" "named" $tls.serverSecret
    "isRequested" $tls.enabled "isIssued" $tls.certManager.enabled)
}}

{{- $secrets := dict }}
{{- range $candidates }}
  {{- $old := get $mounted .volume }}
  {{- if or .isRequested (and .isDefault $isSecure (or $old (not $isRunning))) }}
    {{- $default := printf "%s-%s" $name .suffix }}
    {{- $secret := dict "name" ($old | default $default) "value" .value }}
    {{- if or .named .isIssued }}
      {{- $secret = merge (dict "name" (.named | default $default) "source" "named") $secret }}
    {{- else if not (include "balsa.canLookUp" $) }}
      {{- $_ := set $secret "source" "unknown" }}
    {{- else if include "balsa.liveSecret" (list $ $secret.name) | fromJson }}
      {{- $_ := set $secret "source" "kept" }}
    {{- else if $isRunning }}
      {{- /* Clients still trust a new server certificate if its CA is the same. */}}
      {{- $canReissue := and (eq .volume "server-tls") (eq $old $default) (include "balsa.liveServerCa" $ | fromJson) }}
      {{- $_ := set $secret "source" (and $old (not $canReissue) | empty | ternary "new" "missing") }}
    {{- else }}
      {{- $_ := set $secret "source" (include "balsa.expectsData" $ | empty | ternary "new" "missing") }}
    {{- end }}
    {{- $_ := set $secrets .volume $secret }}
  {{- end }}
{{- end }}
{{- toJson $secrets }}
{{- end }}

{{/* The name of a Secret, or nothing if the pods do without it. Takes a list of the root context and the volume. */}}
{{- define "balsa.secretName" -}}
{{ include "balsa.secrets" (first .) | fromJson | dig (last .) "name" "" }}
{{- end }}

{{/* Not empty if peers trust only a CA that the chart has generated. Its key is discarded after it has signed one certificate. */}}
{{- define "balsa.hasOwnPeerCa" -}}
{{- $secret := include "balsa.secrets" . | fromJson | dig "peer-tls" dict }}
{{- if eq $secret.source "new" }}true
{{- else if not .Values.tls.certManager.enabled }}
  {{- $pem := include "balsa.liveSecret" (list . $secret.name) | fromJson | dig "data" "ca.crt" "" | b64dec }}
  {{- $isOneCa := eq (regexFindAll "-----BEGIN" $pem -1 | len) 1 }}
  {{- /* Helm cannot parse a certificate, but DER contains its common name as it is. */}}
  {{- $der := regexReplaceAll "-----[A-Z ]+-----|\\s" $pem "" | b64dec }}
  {{- if and $isOneCa (contains (printf "%s-peer-ca" (include "balsa.fullname" .)) $der) }}true{{ end }}
{{- end }}
{{- end }}

{{/* Refuses to go on without a Secret that the chart must not generate. */}}
{{- define "balsa.checkSecrets" -}}
{{- $prefix := include "balsa.valuePrefix" . }}
{{- $names := list }}
{{- $values := list }}
{{- range include "balsa.secrets" . | fromJson }}
  {{- if has .source (list "unknown" "missing") }}
    {{- $names = append $names .name }}
    {{- $values = append $values (print $prefix .value) }}
  {{- end }}
{{- end }}
{{- $names = join ", " $names }}
{{- $values = join ", " $values }}
{{- $manual := "\"Create the Secrets in advance\" in the chart's README.md" }}

{{- if not $names }}
{{- else if not (include "balsa.canLookUp" .) }}
  {{- $running := printf "If this release already runs without the Secrets %s, set `%sinsecure: true`, which changes nothing." $names $prefix }}
  {{- fail (join "\n" (compact (list
    (.Values.insecure | empty | ternary $running "")
    "Helm cannot look into Kubernetes here, as with Argo CD or `helm template`, so the chart cannot generate Secrets."
    (printf "Name Secrets in %s. See %s." $values $manual)
  ))) }}
{{- else if include "balsa.livePodSpec" . | fromJson }}
  {{- fail (join "\n" (list
    (printf "The pods use Secrets that no longer exist: %s. New ones would not fit the running cluster." $names)
    (printf "Restore them, or name others in %s." $values)
  )) }}
{{- else }}
  {{- $open := printf "- If the data comes from a cluster without these Secrets, set %sinsecure=true. Secrets that you name still apply." $prefix }}
  {{- fail (join "\n" (compact (list
    (printf "The chart generates no Secrets for existing data (%s), and these are missing: %s. Choose one:" (include "balsa.expectsData" .) $names)
    (.Values.insecure | empty | ternary $open "")
    (printf "- Restore these Secrets, or name others in %s." $values)
    (printf "- To restore a snapshot or a backup, or to run a copy, see %s." $manual)
    (printf "- To start an empty cluster, clear %sclusterState, and delete the claims data-%s-N, which erases their data." $prefix (include "balsa.fullname" .))
  ))) }}
{{- end }}
{{- end }}

{{/* The reason to expect that a new StatefulSet will not start an empty cluster, if there is one. */}}
{{- define "balsa.expectsData" -}}
{{- $reason := eq (.Values.clusterState | default "") "existing" | ternary "clusterState is \"existing\"" "" }}
{{- range $ordinal := until 7 }}
  {{- $claim := printf "data-%s-%d" (include "balsa.fullname" $) $ordinal }}
  {{- if and (not $reason) $.Values.persistence.enabled (include "balsa.live" (list $ "v1" "PersistentVolumeClaim" $claim) | fromJson) }}
    {{- $reason = printf "the claim %s exists" $claim }}
  {{- end }}
{{- end }}
{{- $reason }}
{{- end }}

{{/*
The spec of the release's pods, as JSON. The pods stand in for a StatefulSet that was deleted with --cascade=orphan.
Those of an uninstalled release may still be terminating, and do not count.
*/}}
{{- define "balsa.livePodSpec" -}}
{{- $spec := include "balsa.liveStatefulSet" . | fromJson | dig "spec" "template" "spec" dict }}
{{- if and (not $spec) (include "balsa.liveClusterState" .) }}
  {{- range $ordinal := until 7 }}
    {{- $spec = include "balsa.livePod" (list $ $ordinal) | fromJson | dig "spec" $spec }}
  {{- end }}
{{- end }}
{{- toJson $spec }}
{{- end }}

{{/* The Secrets that the live pods mount, by volume, as JSON. Those of extraVolumes are not the chart's. */}}
{{- define "balsa.liveSecretNames" -}}
{{- $names := dict }}
{{- range (include "balsa.livePodSpec" . | fromJson).volumes }}
  {{- if .secret }}{{ $_ := set $names .name .secret.secretName }}{{ end }}
{{- end }}
{{- range .Values.extraVolumes }}
  {{- $_ := unset $names .name }}
{{- end }}
{{- toJson $names }}
{{- end }}

{{/* Takes a list of the root context and a name. */}}
{{- define "balsa.liveSecret" -}}
{{ include "balsa.live" (list (first .) "v1" "Secret" (last .)) }}
{{- end }}

{{- define "balsa.liveServerCa" -}}
{{ include "balsa.liveSecret" (list . (printf "%s-server-ca" (include "balsa.fullname" .))) }}
{{- end }}

{{/* The dnsNames and ipAddresses of a certificate. Takes a list of the root context and "server" or "peer". */}}
{{- define "balsa.certificateNames" -}}
{{- $root := first . }}
{{- $name := include "balsa.fullname" $root }}
{{- $service := printf "%s.%s" $name $root.Release.Namespace -}}
# All seven possible pods are named, so that scaling needs no new certificate.
dnsNames:
  {{- range until 7 }}
  - {{ $name }}-{{ . }}.{{ include "balsa.domain" $root }}
  {{- end }}
  {{- if eq (last .) "server" }}
  - {{ $name }}
  - {{ $service }}
  - {{ $service }}.svc
  - {{ $service }}.svc.{{ $root.Values.clusterDomain }}
  - localhost
  {{- range $root.Values.tls.certManager.extraDnsNames }}
  - {{ quote . }}
  {{- end }}
ipAddresses:
  - 127.0.0.1
  {{- range $root.Values.tls.certManager.extraIpAddresses }}
  - {{ quote . }}
  {{- end }}
  {{- end }}
{{- end }}
