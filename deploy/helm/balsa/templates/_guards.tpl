{{/* Refuses values that contradict each other. values.schema.json checks each value alone. */}}
{{- define "balsa.checkValues" -}}
{{- $replicas := int .Values.replicaCount }}
{{- if and $replicas (gt (int .Values.memberCount) $replicas) }}
  {{- fail "memberCount exceeds replicaCount, but each member needs a pod. Set memberCount=0 to list all pods." }}
{{- end }}

{{- with .Values.tls }}
  {{- if and (not .enabled) (or .certManager.enabled .clientCertAuth) }}
    {{- fail "tls.certManager and tls.clientCertAuth need tls.enabled=true." }}
  {{- end }}
  {{- if and .enabled (not .certManager.enabled) (not (and .serverSecret .peerSecret)) }}
    {{- fail "TLS needs certificates. Set tls.serverSecret and tls.peerSecret, or enable tls.certManager." }}
  {{- end }}
  {{- if and .certManager.enabled (not .certManager.issuerRef.name) }}
    {{- fail "cert-manager needs an issuer. Set tls.certManager.issuerRef.name." }}
  {{- end }}
{{- end }}

{{- with .Values.backup }}
  {{- if and .url (eq (empty .keySecret) (not .unencrypted)) }}
    {{- fail "The backup needs either backup.keySecret or backup.unencrypted=true, and not both." }}
  {{- end }}
  {{- $isOnClaim := and .existingClaim (regexMatch "^file:///backup(/|$)" .url) }}
  {{- if and (hasPrefix "file:" .url) (not $isOnClaim) (not $.Values.extraVolumeMounts) }}
    {{- fail "A backup to files needs a shared volume. Set backup.existingClaim and backup.url=file:///backup." }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Refuses an upgrade after which the members would not find each other. */}}
{{- define "balsa.checkPeerUrls" -}}
{{- $old := include "balsa.liveMembers" . | splitList "\n" | first }}
{{- $new := include "balsa.members" . | splitList "\n" | first }}
{{- if and $old (ne $old $new) (not (has "--update-peer-urls" .Values.extraArgs)) }}
  {{- fail (cat
    (printf "This upgrade changes the peer URLs (%s becomes %s), so the members would lose each other." $old $new)
    "Keep tls.enabled and clusterDomain as they are, or install a second release and move the data."
  ) }}
{{- end }}
{{- end }}

{{/*
Refuses an upgrade that stops pods which the quorum needs. Helm cannot ask the members, so a pod counts as a voter if it
is listed or ready. A removed member is not ready.
*/}}
{{- define "balsa.checkQuorum" -}}
{{- $name := include "balsa.fullname" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $isPaused := eq (dig "spec" "replicas" 0 $live | int) 0 }}
{{- $listed := include "balsa.liveMemberCount" . | int }}
{{- $replicas := int .Values.replicaCount }}

{{- $voters := 0 }}
{{- $leaving := 0 }}
{{- $stayingReady := 0 }}
{{- $isLastReady := false }}
{{- range $ordinal := until 7 }}
  {{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $ordinal) }}
  {{- $isReady := eq (include "balsa.readiness" $pod) "True" }}
  {{- if or $isReady (lt $ordinal $listed) }}
    {{- $voters = add1 $voters }}
    {{- if ge $ordinal $replicas }}
      {{- $leaving = add1 $leaving }}
    {{- else }}
      {{- $stayingReady = add $stayingReady (or $isReady $isPaused | ternary 1 0) }}
      {{- $isLastReady = $isReady }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $quorum := div $voters 2 | add1 }}

{{- if and $replicas $leaving (lt $stayingReady $quorum) }}
  {{- if $isPaused }}
    {{- fail (printf "The paused cluster has %d members. Resume it with that replicaCount before you shrink it." $listed) }}
  {{- end }}
  {{- $pods := max $listed (dig "spec" "replicas" 0 $live) }}
  {{- $upgrade := printf "helm upgrade -n %s %s CHART --reuse-values" .Release.Namespace .Release.Name }}
  {{- $surplus := list }}
  {{- range untilStep $replicas (int $pods) 1 }}
    {{- $surplus = append $surplus (printf "pod/%s-%d" $name .) }}
  {{- end }}
  {{- fail (join "\n" (list
    (printf "replicaCount=%d would lose the quorum: it leaves %d of %d voters ready." $replicas $stayingReady $voters)
    "Get the pods that stay ready, and let the cluster remove the other members before their pods stop:"
    (printf "  %s --set replicaCount=%d,memberCount=%d" $upgrade $pods $replicas)
    (printf "  kubectl wait -n %s --for=condition=Ready=false --timeout=10m %s" .Release.Namespace (join " " $surplus))
    (printf "  %s --set replicaCount=%d,memberCount=0" $upgrade $replicas)
  )) }}
{{- end }}

{{- /* A rollout begins with the last pod, whatever the state of the others. Fewer than three voters never have a spare. */}}
{{- $isChanged := ne (dig "metadata" "annotations" "checksum/pod" "" $live) (include "balsa.pod" . | sha256sum) }}
{{- $stopsReadyPod := and $isChanged $isLastReady (eq .Values.updateStrategy.type "RollingUpdate") }}
{{- if and $stopsReadyPod (ge $voters 3) (eq $stayingReady $quorum) }}
  {{- fail (cat
    (printf "This upgrade restarts pods while only %d of %d voters stay ready, which would lose the quorum." $stayingReady $voters)
    "Wait until all pods are ready, and shrink in a separate upgrade. If an unready pod needs this change,"
    "add --set updateStrategy.type=OnDelete, and delete that pod first."
  ) }}
{{- end }}
{{- end }}

{{/* The status of the condition Ready of a pod. It is empty if the pod is missing or being deleted. */}}
{{- define "balsa.readiness" -}}
{{- if not (dig "metadata" "deletionTimestamp" "" .) }}
  {{- range dig "status" "conditions" list . }}
    {{- if eq .type "Ready" }}{{ .status }}{{ end }}
  {{- end }}
{{- end }}
{{- end }}
