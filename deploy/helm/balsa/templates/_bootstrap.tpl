{{/*
Empty pods bootstrap a cluster only if both of these permit it:
- the cluster state, which a container reads when it starts, and
- the time in the members file, which a waiting member reads again. Images of 0.1.7 and earlier ignore it.
*/}}

{{/* Without persistence, there are no volumes to wait for. Without lookup, the result must not depend on the clock. */}}
{{- define "balsa.clusterState" -}}
{{- $until := include "balsa.requestedBootstrapUntil" . }}
{{- $isRequested := and $until (not (and (include "balsa.hasPassed" $until) (include "balsa.canLookUp" .))) }}
{{- if .Values.clusterState }}
  {{- .Values.clusterState }}
{{- else if or .Release.IsInstall (not .Values.persistence.enabled) $isRequested -}}
  new
{{- else if or (include "balsa.hasNeverStarted" .) (include "balsa.isBootstrapping" .) -}}
  new
{{- else -}}
  existing
{{- end }}
{{- end }}

{{/* The time for the members file. It is empty if the cluster state alone decides. */}}
{{- define "balsa.bootstrapUntil" -}}
{{- $live := include "balsa.liveBootstrapUntil" . }}
{{- if .Values.bootstrapUntil }}
  {{- include "balsa.requestedBootstrapUntil" . }}
{{- else if not (and .Values.persistence.enabled (include "balsa.canLookUp" .)) }}
  {{- /* Argo CD would apply a new time whenever it renders the chart. See balsa.checkBootstrap. */}}
{{- else if eq (include "balsa.clusterState" .) "existing" }}
  {{- /*
  Waiting containers may have started with "new", and would bootstrap as soon as the time is removed. Only a sole member
  that is up loses the time, because the chart of 0.1.7 takes a comment in the first line for a change of the peer URL.
  */}}
  {{- $isSoleAndUp := and (eq (include "balsa.memberCount" .) "1") (not (include "balsa.isDown" .)) }}
  {{- if and $live (not $isSoleAndUp) }}
    {{- include "balsa.hasPassed" $live | empty | ternary (include "balsa.formatTime" now) $live }}
  {{- end }}
{{- else if or .Release.IsInstall (not $live) (include "balsa.setsStateNew" .) (include "balsa.isFirstAttempt" .) }}
  {{- include "balsa.formatTime" (now | dateModify "1h") }}
{{- else }}
  {{- $live }}
{{- end }}
{{- end }}

{{/* The value bootstrapUntil. Midnight UTC means the whole day, because Kustomize turns a date without quotes into that time. */}}
{{- define "balsa.requestedBootstrapUntil" -}}
{{ .Values.bootstrapUntil | default "" | trimSuffix "T00:00:00Z" }}
{{- end }}

{{/* Refuses a permission without an end. Pods that lose all volumes would serve an empty cluster. */}}
{{- define "balsa.checkBootstrap" -}}
{{- $isNew := eq (include "balsa.clusterState" .) "new" }}
{{- if and $isNew .Values.persistence.enabled (not (include "balsa.bootstrapUntil" .)) }}
  {{- $prefix := include "balsa.valuePrefix" . }}
  {{- fail (join "\n" (list
    (printf "If this release already runs, or gets restored data, set `%sclusterState: existing`, which restarts no pod." $prefix)
    (printf "For a new cluster, set %sbootstrapUntil to the day of the installation in UTC, in the form \"YYYY-MM-DD\"." $prefix)
    "Helm cannot look into Kubernetes here, as with Argo CD or `helm template`, so the chart cannot end the permission to bootstrap."
    "Pods that lose all volumes would then start an empty cluster at any time."
  )) }}
{{- end }}
{{- end }}

{{/*
Not empty if the hour to bootstrap still runs, and the pods have not formed a cluster yet. A time that is further ahead
comes from a bootstrapUntil that this upgrade clears. Five more minutes allow for the clocks of different machines.
*/}}
{{- define "balsa.isBootstrapping" -}}
{{- $until := include "balsa.liveBootstrapUntil" . | include "balsa.unixTime" | int64 }}
{{- $secondsLeft := sub $until (now | unixEpoch) }}
{{- $isWithinHour := and (gt $secondsLeft 0) (le $secondsLeft (mul 65 60)) }}
{{- if and (eq (include "balsa.liveClusterState" .) "new") $isWithinHour (not .Values.bootstrapUntil) }}
  {{- $readyPods := 0 }}
  {{- range $ordinal := until 7 }}
    {{- if include "balsa.livePod" (list $ $ordinal) | fromJson | include "balsa.hasBeenReady" }}
      {{- $readyPods = add1 $readyPods }}
    {{- end }}
  {{- end }}

  {{- /* The probe of a corrected installation also accepts a pod that only waits for the others. */}}
  {{- $isCorrected := include "balsa.liveStatefulSet" . | contains "/readyz?bootstrap" }}
  {{- $needed := $isCorrected | ternary (include "balsa.liveMemberCount" . | int) 1 }}
  {{- if lt $readyPods $needed }}true{{ end }}
{{- end }}
{{- end }}

{{/* Takes a pod. Not empty if it is ready, or has turned unready after a start of etcd. */}}
{{- define "balsa.hasBeenReady" -}}
{{- $starts := list }}
{{- range dig "status" "containerStatuses" list . }}
  {{- if eq .name "etcd" }}
    {{- $starts = compact (list ((.state).running).startedAt ((.state).terminated).startedAt ((.lastState).terminated).startedAt) }}
  {{- end }}
{{- end }}
{{- range dig "status" "conditions" list . }}
  {{- if eq .type "Ready" }}
    {{- /* Kubernetes writes all times in one format and in UTC, so their texts can be compared. */}}
    {{- $hasChangedLater := and $starts (gt (.lastTransitionTime | default "") (sortAlpha $starts | first)) }}
    {{- if or (eq .status "True") $hasChangedLater }}true{{ end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Not empty if this upgrade sets clusterState to "new". A value that is left over must not renew the permission. */}}
{{- define "balsa.setsStateNew" -}}
{{- $old := include "balsa.liveConfigMap" . | fromJson | dig "metadata" "annotations" "values/clusterState" "" }}
{{- if and (eq (.Values.clusterState | default "") "new") (ne $old "new") }}true{{ end }}
{{- end }}

{{/* Not empty if the live state is "new" and there are pods, but etcd has started in none, as with a wrong image. */}}
{{- define "balsa.hasNeverStarted" -}}
{{- if eq (include "balsa.liveClusterState" .) "new" }}
  {{- $hasPods := false }}
  {{- $hasStarted := false }}
  {{- range $ordinal := until 7 }}
    {{- with include "balsa.livePod" (list $ $ordinal) | fromJson }}
      {{- $hasPods = true }}
      {{- range dig "status" "containerStatuses" list . }}
        {{- if and (eq .name "etcd") (or (.state).running (.state).terminated .lastState .restartCount) }}
          {{- $hasStarted = true }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- if and $hasPods (not $hasStarted) }}true{{ end }}
{{- end }}
{{- end }}

{{/* Not empty if etcd has started in no pod, and all pods are older than the live time. Later ones may replace pods that ran. */}}
{{- define "balsa.isFirstAttempt" -}}
{{- $until := include "balsa.liveBootstrapUntil" . | include "balsa.unixTime" | int64 }}
{{- $hasLaterPod := false }}
{{- range $ordinal := until 7 }}
  {{- with include "balsa.livePod" (list $ $ordinal) | fromJson | dig "metadata" "creationTimestamp" "" }}
    {{- if gt (include "balsa.unixTime" . | int64) $until }}
      {{- $hasLaterPod = true }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if and (include "balsa.hasNeverStarted" .) (not $hasLaterPod) }}true{{ end }}
{{- end }}

{{/* Not empty if Helm can see Kubernetes. It then gets a list object, even for a namespace that does not exist yet. */}}
{{- define "balsa.canLookUp" -}}
{{- if or (include "balsa.liveClusterState" .) (include "balsa.live" (list . "apps/v1" "StatefulSet" "") | fromJson) }}true{{ end }}
{{- end }}

{{- define "balsa.liveClusterState" -}}
{{ include "balsa.liveConfigMap" . | fromJson | dig "data" "cluster-state" "" }}
{{- end }}

{{- define "balsa.liveBootstrapUntil" -}}
{{- $members := include "balsa.liveConfigMap" . | fromJson | dig "data" "members" "" }}
{{- regexFind "# bootstrap-until:.*" $members | trimPrefix "# bootstrap-until:" | trim }}
{{- end }}

{{/* Takes an RFC 3339 time, or a date, which means the end of that day in UTC. Any other text is in the distant past. */}}
{{- define "balsa.unixTime" -}}
{{ contains "T" . | ternary . (print . "T23:59:59Z") | toDate "2006-01-02T15:04:05Z07:00" | unixEpoch }}
{{- end }}

{{/* Not empty if the given time or date has passed. */}}
{{- define "balsa.hasPassed" -}}
{{- if le (include "balsa.unixTime" . | int64) (now | unixEpoch | int64) }}true{{ end }}
{{- end }}

{{- define "balsa.formatTime" -}}
{{ dateInZone "2006-01-02T15:04:05Z07:00" . "UTC" }}
{{- end }}
