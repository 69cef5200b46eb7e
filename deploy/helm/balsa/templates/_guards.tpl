{{/* Refuses values that contradict each other. values.schema.json checks each value alone. */}}
{{- define "balsa.checkValues" -}}
{{- $replicas := int .Values.replicaCount }}
{{- if and $replicas (gt (int .Values.memberCount) $replicas) }}
  {{- fail "memberCount exceeds replicaCount, but each member needs a pod. Set memberCount=0 to list all pods." }}
{{- end }}

{{- if and .Values.emulatedVersion (include "balsa.extraEmulatedVersion" .) }}
  {{- fail (cat
    "The emulated version is set twice. Set emulatedVersion, and in the same upgrade remove --emulated-version from extraArgs and"
    "ETCD_EMULATED_VERSION from extraEnv."
  ) }}
{{- end }}

{{- with .Values.tls }}
  {{- if and (not .enabled) (or .certManager.enabled .clientCertAuth) }}
    {{- fail "tls.certManager and tls.clientCertAuth need tls.enabled=true." }}
  {{- end }}
  {{- if and .certManager.enabled (not .certManager.issuerRef.name) }}
    {{- fail "cert-manager needs an issuer. Set tls.certManager.issuerRef.name." }}
  {{- end }}
{{- end }}

{{- if .Values.console.enabled }}
  {{- if and .Values.console.visitorsFrom (not .Values.networkPolicy.enabled) }}
    {{- fail "console.visitorsFrom needs networkPolicy.enabled=true." }}
  {{- end }}
  {{- if and .Values.console.behindTlsProxy .Values.networkPolicy.enabled (not .Values.console.visitorsFrom) }}
    {{- fail "With console.behindTlsProxy, the console takes passwords without TLS. Admit only the proxy with console.visitorsFrom." }}
  {{- end }}
{{- end }}
{{- if and .Values.console.enabled (not .Values.tls.certManager.enabled) }}
  {{- if not (or .Values.console.tlsSecret .Values.console.behindTlsProxy) }}
    {{- fail "The console receives passwords, so it needs TLS. Set console.tlsSecret, or console.behindTlsProxy=true if a proxy provides TLS." }}
  {{- end }}
  {{- if and .Values.tls.clientCertAuth (not .Values.console.clientSecret) }}
    {{- fail "With tls.clientCertAuth, the console needs a client certificate. Set console.clientSecret to one that names no user." }}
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

{{/* Refuses a value that asks for protection which other values switch off. */}}
{{- define "balsa.checkIgnoredValues" -}}
{{- $tls := .Values.tls }}
{{- $console := .Values.console }}
{{- $policy := .Values.networkPolicy }}
{{- $hasPeerTls := include "balsa.secretName" (list . "peer-tls") }}
{{- $peerName := ne (toString $tls.peerCommonName) "etcd-peer" | ternary $tls.peerCommonName "" }}
{{- $noClientTls := "clients would connect without TLS" }}
{{- $noPeerTls := "peers would connect without TLS" }}
{{- $rules := list
  (dict "value" "tls.serverSecret" "isSet" $tls.serverSecret "applies" $tls.enabled "needs" "tls.enabled" "risk" $noClientTls)
  (dict "value" "tls.peerSecret" "isSet" $tls.peerSecret "applies" $hasPeerTls "needs" "tls.enabled" "risk" $noPeerTls)
  (dict "value" "tls.peerCommonName" "isSet" $peerName "applies" $hasPeerTls "needs" "tls.enabled" "risk" $noPeerTls)
  (dict "value" "tls.certManager.issuerRef" "isSet" (dig "issuerRef" "name" "" $tls.certManager) "applies" $tls.certManager.enabled
    "needs" "tls.certManager.enabled" "risk" "it would issue no certificate")
  (dict "value" "tls.certManager.peerIssuerRef" "isSet" (dig "peerIssuerRef" "name" "" $tls.certManager) "applies" $tls.certManager.enabled
    "needs" "tls.certManager.enabled" "risk" "it would issue no certificate")
  (dict "value" "console.clientSecret" "isSet" (and $console.enabled $console.clientSecret) "applies" $tls.clientCertAuth
    "needs" "tls.clientCertAuth" "risk" "clients would need no certificate")
  (dict "value" "networkPolicy.clientsFrom" "isSet" $policy.clientsFrom "applies" $policy.enabled
    "needs" "networkPolicy.enabled" "risk" "all pods could connect")
}}
{{- $prefix := include "balsa.valuePrefix" . }}
{{- $problems := list }}
{{- range $rules }}
  {{- if and .isSet (not .applies) }}
    {{- $problems = append $problems (cat
      (printf "%s%s has no effect, so %s." $prefix .value .risk)
      (printf "Set %s%s=true, or clear %s%s to accept that." $prefix .needs $prefix .value)
    ) }}
  {{- end }}
{{- end }}
{{- if $problems }}{{ fail (join "\n" $problems) }}{{ end }}
{{- end }}

{{/* Refuses an upgrade that has lost the value tls.enabled, because passwords and data would then travel unencrypted. */}}
{{- define "balsa.checkClientTls" -}}
{{- if and (hasKey (include "balsa.liveSecretNames" . | fromJson) "server-tls") (not (kindIs "bool" .Values.tls.enabled)) }}
  {{- fail (cat
    "This upgrade would switch off TLS for clients. If you forgot your values, pass them again, or add --reset-then-reuse-values."
    (printf "If you want the change, set %stls.enabled=false." (include "balsa.valuePrefix" .))
  ) }}
{{- end }}
{{- end }}

{{/* Refuses an upgrade after which the members would not find each other. */}}
{{- define "balsa.checkPeerUrls" -}}
{{- $old := include "balsa.liveMembers" . | splitList "\n" | first }}
{{- $new := include "balsa.members" . | splitList "\n" | first }}
{{- $isIntended := or (has "--update-peer-urls" .Values.extraArgs) (has "--update-peer-urls=true" .Values.extraArgs) }}
{{- if and $old (ne $old $new) (not $isIntended) }}
  {{- fail (join "\n" (list
    (printf "This upgrade changes the peer URLs (%s becomes %s), so the members would lose each other." $old $new)
    "Keep insecure, tls.enabled and clusterDomain as they are. If this is a copy of another cluster, give it its own backup.url."
    "To change the URLs with a short outage, add --update-peer-urls to extraArgs, upgrade, and restart all pods at once:"
    (print "  " (include "balsa.deletePodsCommand" .))
  )) }}
{{- end }}
{{- end }}

{{/* Helm replaces lists, so a new flag in extraArgs drops an emulated version that was in that list. */}}
{{- define "balsa.checkEmulation" -}}
{{- with $version := include "balsa.droppedEmulatedVersion" . }}
  {{- $liveArgs := include "balsa.liveArgs" $ | fromJsonArray }}
  {{- range $.Values.extraArgs }}
    {{- if not (has . $liveArgs) }}
      {{- fail (join "\n" (list
        (printf "This upgrade adds a flag and drops --emulated-version, so Go etcd %s could no longer read the data." $version)
        (printf "To keep that rollback, also set %semulatedVersion=%s in this upgrade." (include "balsa.valuePrefix" $) $version)
        "To raise the cluster version, remove the emulated version in an upgrade that adds no flag."
      )) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
Refuses a change of the StatefulSet that Kubernetes would reject. Helm would apply the members file nevertheless, and
the cluster would follow it.
*/}}
{{- define "balsa.checkImmutableFields" -}}
{{- with (include "balsa.liveStatefulSet" . | fromJson).spec }}
  {{- $name := include "balsa.fullname" $ }}
  {{- $old := include "balsa.livePersistence" $ | fromYaml }}
  {{- $new := $.Values.persistence }}
  {{- if ne (empty $old) (not $new.enabled) }}
    {{- fail (cat
      (printf "persistence.enabled cannot change, so set it to %t." (not $new.enabled))
      "To change it, install a second release, and move the data with a snapshot."
    ) }}
  {{- end }}

  {{- $oldName := get .selector.matchLabels "app.kubernetes.io/name" }}
  {{- if and $oldName (ne $oldName (include "balsa.name" $)) }}
    {{- fail (printf "The Services would no longer find the pods of %s. Set nameOverride=%s." $name $oldName) }}
  {{- end }}

  {{- $changes := list }}
  {{- if $old }}
    {{- if ne (include "balsa.bytes" $old.size) (include "balsa.bytes" $new.size) }}
      {{- $changes = append $changes (printf "persistence.size from %s to %s" $old.size $new.size) }}
    {{- end }}
    {{- $class := include "balsa.storageClass" $ }}
    {{- if ne $old.storageClass $class }}
      {{- $changes = append $changes (printf "persistence.storageClass from %q to %q" $old.storageClass $class) }}
    {{- end }}
    {{- if ne (toJson $old.accessModes) (toJson $new.accessModes) }}
      {{- $changes = append $changes (printf "persistence.accessModes from %v to %v" $old.accessModes $new.accessModes) }}
    {{- end }}
  {{- end }}

  {{- $selector := include "balsa.selectorLabels" $ | fromYaml | toJson }}
  {{- if ne (toJson .selector.matchLabels) $selector }}
    {{- $changes = append $changes (printf "its selector from %s to %s" (toJson .selector.matchLabels) $selector) }}
  {{- end }}
  {{- if ne .podManagementPolicy "Parallel" }}
    {{- $changes = append $changes (printf "podManagementPolicy from %s to Parallel" .podManagementPolicy) }}
  {{- end }}

  {{- if $changes }}
    {{- fail (join "\n" (list
      (printf "The StatefulSet %s cannot change %s." $name (join ", or " $changes))
      "If you forgot your values, pass them again, or add --reset-then-reuse-values."
      "If you want the change, run this and upgrade again. Existing pods and claims stay as they are:"
      (printf "  kubectl -n %s delete statefulset %s --cascade=orphan" $.Release.Namespace $name)
    )) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The number of bytes in a quantity. Kubernetes rewrites quantities, for example 1.5Gi as 1536Mi. */}}
{{- define "balsa.bytes" -}}
{{- $decimal := dict "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 }}
{{- $binary := dict "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 }}
{{- $unit := regexFind "[A-Za-z]*$" . }}
{{- mulf (trimSuffix $unit .) (get (merge $decimal $binary) $unit | default 1) | printf "%.0f" }}
{{- end }}

{{/* Kubernetes may reject any new pod template, and the failed upgrade would still remove the members. */}}
{{- define "balsa.checkShrink" -}}
{{- $old := include "balsa.liveMemberCount" . | int }}
{{- $new := include "balsa.memberCount" . | int }}
{{- $live := include "balsa.liveStatefulSet" . | fromJson }}
{{- if and $live (lt $new $old) (include "balsa.changesPods" .) }}
  {{- fail (cat
    (printf "This upgrade shrinks the cluster from %d to %d members, and also changes its pods." $old $new)
    "If you forgot your values, pass them again, or add --reset-then-reuse-values. Otherwise, shrink in a separate upgrade."
  ) }}
{{- end }}
{{- end }}

{{/*
Refuses an upgrade that stops pods which the quorum needs. Helm cannot ask the members, so a pod counts as a voter if it
is listed or ready. A removed member is not ready.
*/}}
{{- define "balsa.checkQuorum" -}}
{{- $name := include "balsa.fullname" . }}
{{- $live := include "balsa.liveStatefulSet" . | fromJson }}
{{- $isPaused := eq (dig "spec" "replicas" 0 $live | int) 0 }}
{{- $listed := include "balsa.liveMemberCount" . | int }}
{{- $replicas := int .Values.replicaCount }}

{{- $voters := 0 }}
{{- $leaving := 0 }}
{{- $stayingReady := 0 }}
{{- $isLastReady := false }}
{{- range $ordinal := until 7 }}
  {{- $pod := include "balsa.livePod" (list $ $ordinal) | fromJson }}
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
  {{- $upgrade := printf "helm upgrade -n %s %s CHART --reset-then-reuse-values" .Release.Namespace .Release.Name }}
  {{- $prefix := include "balsa.valuePrefix" . }}
  {{- $surplus := list }}
  {{- range untilStep $replicas (int $pods) 1 }}
    {{- $surplus = append $surplus (printf "pod/%s-%d" $name .) }}
  {{- end }}
  {{- fail (join "\n" (list
    (printf "replicaCount=%d would lose the quorum: it leaves %d of %d voters ready." $replicas $stayingReady $voters)
    "Get the pods that stay ready, and let the cluster remove the other members before their pods stop:"
    (printf "  %s --set %sreplicaCount=%d,%smemberCount=%d" $upgrade $prefix $pods $prefix $replicas)
    (printf "  kubectl wait -n %s --for=condition=Ready=false --timeout=10m %s" .Release.Namespace (join " " $surplus))
    (printf "  %s --set %sreplicaCount=%d,%smemberCount=0" $upgrade $prefix $replicas $prefix)
  )) }}
{{- end }}

{{- /* A rollout begins with the last pod, whatever the state of the others. Fewer than three voters never have a spare. */}}
{{- $stopsReadyPod := and (include "balsa.changesPods" .) $isLastReady (eq .Values.updateStrategy.type "RollingUpdate") }}
{{- if and $stopsReadyPod (ge $voters 3) (eq $stayingReady $quorum) }}
  {{- fail (cat
    (printf "This upgrade restarts pods while only %d of %d voters stay ready, which would lose the quorum." $stayingReady $voters)
    "Wait until all pods are ready, and shrink in a separate upgrade. If an unready pod needs this change,"
    (printf "add --set %supdateStrategy.type=OnDelete, and delete that pod first." (include "balsa.valuePrefix" .))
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
