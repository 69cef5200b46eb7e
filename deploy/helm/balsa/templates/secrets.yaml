{{- $days := 36525 }}
{{- $generated := dict }}
{{- range $volume, $secret := include "balsa.secrets" . | fromJson }}
  {{- if ne $secret.source "new" }}
  {{- else if eq $volume "root-password" }}
    {{- $_ := set $generated $secret.name (dict "password" (randAlphaNum 32)) }}
  {{- else if eq $volume "jwt-key" }}
    {{- /* genPrivateKey would make an RSA key of 4096 bits, which slows each login. This one has 2048. */}}
    {{- $_ := set $generated $secret.name (dict "key" (genCA "unused" 1).Key) }}
  {{- else }}
    {{- /* Each port has its own CA, so that no client certificate opens the peer port. */}}
    {{- $port := trimSuffix "-tls" $volume }}
    {{- $caName := printf "%s-%s-ca" (include "balsa.fullname" $) $port }}
    {{- $ca := genCA $caName $days }}
    {{- /* Without a common name, the server certificate stands for no user of etcd. */}}
    {{- $commonName := "" }}
    {{- if eq $port "peer" }}
      {{- $commonName = $.Values.tls.peerCommonName | default "etcd-peer" }}
    {{- else }}
      {{- with (include "balsa.liveServerCa" $ | fromJson).data }}
        {{- $ca = buildCustomCert (get . "tls.crt") (get . "tls.key") }}
      {{- else }}
        {{- $_ := set $generated $caName (dict "tls.crt" $ca.Cert "tls.key" $ca.Key) }}
      {{- end }}
    {{- end }}
    {{- $names := include "balsa.certificateNames" (list $ $port) | fromYaml }}
    {{- $certificate := genSignedCert $commonName ($names.ipAddresses | default list) $names.dnsNames $days $ca }}
    {{- $_ := set $generated $secret.name (dict "tls.crt" $certificate.Cert "tls.key" $certificate.Key "ca.crt" $ca.Cert) }}
  {{- end }}
{{- end }}

{{- /*
Helm creates a hook, and then leaves it alone. As a part of the release, a Secret would return to its old contents in a
rollback, although the cluster has kept a changed password.
*/}}
{{- $annotations := dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/resource-policy" "keep" }}
{{- range $name, $data := $generated }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- include "balsa.metadata" (dict "root" $ "annotations" $annotations) | nindent 2 }}
data:
  {{- range $key, $value := $data }}
  {{ $key }}: {{ b64enc $value | quote }}
  {{- end }}
{{- end }}
