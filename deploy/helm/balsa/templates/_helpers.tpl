{{/* `helm upgrade --reuse-values` ignores values.yaml, so each value that is newer than 0.1.6 may be absent. */}}

{{- define "balsa.name" -}}
{{ .Values.nameOverride | default .Chart.Name }}
{{- end }}

{{/* A StatefulSet with a name of more than 52 characters cannot label its pods. */}}
{{- define "balsa.fullname" -}}
{{- $name := include "balsa.name" . }}
{{- $default := contains $name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $name) }}
{{- .Values.fullnameOverride | default $default | trunc 52 | trimSuffix "-" }}
{{- end }}

{{- define "balsa.selectorLabels" -}}
app.kubernetes.io/name: {{ include "balsa.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The console has another name, so that the Services and the peer port do not take it for a member. */}}
{{- define "balsa.consoleSelectorLabels" -}}
app.kubernetes.io/name: {{ printf "%s-console" (include "balsa.name" . | trunc 55) | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "balsa.labels" -}}
{{ include "balsa.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The metadata of an object, without its name. Takes a dict of "root" and, optionally, "labels" and "annotations". */}}
{{- define "balsa.metadata" -}}
{{- $values := .root.Values }}
{{- $standard := include "balsa.labels" .root | fromYaml -}}
namespace: {{ .root.Release.Namespace | quote }}
labels:
  {{- merge dict (.labels | default dict) $standard ($values.commonLabels | default dict) | toYaml | nindent 2 }}
{{- with merge dict (.annotations | default dict) ($values.commonAnnotations | default dict) }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* A registry that the user has written into the repository wins over the global one. That of a published chart does not. */}}
{{- define "balsa.image" -}}
{{- $image := .Values.image }}
{{- $repository := $image.repository }}
{{- $host := "^(localhost|[^/]*[.:][^/]*)/" }}
{{- $isChosen := and (regexMatch $host $repository) (ne $repository (index .Chart.Annotations "repository")) }}
{{- $registry := $image.registry | default (ternary "" (.Values.global).imageRegistry $isChosen) | default "" | trimSuffix "/" }}
{{- if and $registry (not (hasPrefix (print $registry "/") $repository)) }}
  {{- $path := regexReplaceAll $host $repository "" }}
  {{- $repository = print $registry "/" $path }}
{{- end }}
{{- $repository }}{{ with $image.digest }}@{{ . }}{{ else }}:{{ $image.tag | default $.Chart.AppVersion | toJson | trimAll "\"" }}{{ end }}
{{- end }}

{{/* Parent charts list their pull secrets either as names or as objects. */}}
{{- define "balsa.imagePullSecrets" -}}
{{- $secrets := list }}
{{- range $source := list .Values.imagePullSecrets (.Values.global).imagePullSecrets | compact }}
  {{- range kindIs "slice" $source | ternary $source (list $source) }}
    {{- $secrets = append $secrets (kindIs "string" . | ternary (dict "name" .) .) }}
  {{- end }}
{{- end }}
{{- uniq $secrets | toJson }}
{{- end }}

{{- define "balsa.serviceAccountName" -}}
{{- $name := .Values.serviceAccount.name | default .Values.serviceAccountName }}
{{- if $name }}{{ $name }}{{ else if .Values.serviceAccount.create }}{{ include "balsa.fullname" . }}{{ end }}
{{- end }}

{{/* The class of a StatefulSet cannot change, so a global class applies only to a new one. */}}
{{- define "balsa.storageClass" -}}
{{- $global := (.Values.global).storageClass | default (.Values.global).defaultStorageClass | default "" }}
{{- $live := include "balsa.livePersistence" . | fromYaml }}
{{- if .Values.persistence.storageClass }}
  {{- .Values.persistence.storageClass }}
{{- else if and $global $live }}
  {{- $live.storageClass }}
{{- else }}
  {{- $global }}
{{- end }}
{{- end }}

{{/*
From 1.37 on, a rollout deletes at once all outdated pods that have not been ready for minReadySeconds. Without the field
rollingUpdate, it also recreates them from the old template, and deletes them again.
*/}}
{{- define "balsa.hasEagerRollouts" -}}
{{ if semverCompare ">=1.37.0-0" .Capabilities.KubeVersion.Version }}true{{ end }}
{{- end }}

{{/* The readiness probe waits where minReadySeconds is unsafe, and before 1.34, which ignores it under the policy Parallel. */}}
{{- define "balsa.readinessDelaySeconds" -}}
{{- $isIgnored := semverCompare "<1.34.0-0" .Capabilities.KubeVersion.Version }}
{{- if or $isIgnored (include "balsa.hasEagerRollouts" .) }}{{ int .Values.minReadySeconds }}{{ else }}0{{ end }}
{{- end }}

{{/* What precedes each value in a printed command. Without it, a command would change the parent chart. */}}
{{- define "balsa.valuePrefix" -}}
{{ if contains "/charts/" .Template.BasePath }}{{ .Chart.Name }}.{{ end }}
{{- end }}

{{- define "balsa.deletePodsCommand" -}}
{{- $selector := printf "app.kubernetes.io/name=%s,app.kubernetes.io/instance=%s" (include "balsa.name" .) .Release.Name -}}
kubectl -n {{ .Release.Namespace }} delete pod -l {{ $selector }}
{{- end }}

{{- define "balsa.scheme" -}}
{{ if .Values.tls.enabled }}https{{ else }}http{{ end }}
{{- end }}

{{- define "balsa.peerScheme" -}}
{{ if include "balsa.secretName" (list . "peer-tls") }}https{{ else }}http{{ end }}
{{- end }}

{{/* The domain in which each pod has its name. */}}
{{- define "balsa.domain" -}}
{{ include "balsa.fullname" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Not empty if there are pods, and none is ready. */}}
{{- define "balsa.isDown" -}}
{{- $states := list }}
{{- range $ordinal := until 7 }}
  {{- with include "balsa.livePod" (list $ $ordinal) | fromJson }}
    {{- $states = append $states (include "balsa.readiness" .) }}
  {{- end }}
{{- end }}
{{- if and $states (not (has "True" $states)) }}true{{ end }}
{{- end }}

{{/* Not empty if the pod template differs from that of the live StatefulSet. */}}
{{- define "balsa.changesPods" -}}
{{- $old := include "balsa.liveStatefulSet" . | fromJson | dig "metadata" "annotations" "checksum/pod" "" }}
{{- if ne $old (include "balsa.pod" . | sha256sum) }}true{{ end }}
{{- end }}

{{/* The emulated version that extraArgs or extraEnv names. */}}
{{- define "balsa.extraEmulatedVersion" -}}
{{- $version := "" }}
{{- range .Values.extraEnv }}
  {{- if eq .name "ETCD_EMULATED_VERSION" }}{{ $version = .value | default "a variable" }}{{ end }}
{{- end }}
{{- range .Values.extraArgs }}
  {{- if hasPrefix "--emulated-version=" . }}{{ $version = trimPrefix "--emulated-version=" . }}{{ end }}
{{- end }}
{{- $version }}
{{- end }}

{{/* The release of etcd 3.5 or 3.6 that the live pods emulate by their flags, if the new pods would emulate none. */}}
{{- define "balsa.droppedEmulatedVersion" -}}
{{- if not (or .Values.emulatedVersion (include "balsa.extraEmulatedVersion" .)) }}
  {{- $args := include "balsa.liveArgs" . | fromJsonArray | join " " }}
  {{- regexFind "--emulated-version=3[.][56][^ ]*" $args | trimPrefix "--emulated-version=" }}
{{- end }}
{{- end }}

{{/* The flags of etcd in the live StatefulSet, as JSON. */}}
{{- define "balsa.liveArgs" -}}
{{- $containers := include "balsa.liveStatefulSet" . | fromJson | dig "spec" "template" "spec" "containers" list }}
{{- first $containers | default dict | dig "args" list | toJson }}
{{- end }}

{{- define "balsa.liveStatefulSet" -}}
{{ include "balsa.live" (list . "apps/v1" "StatefulSet" (include "balsa.fullname" .)) }}
{{- end }}

{{- define "balsa.liveConfigMap" -}}
{{ include "balsa.live" (list . "v1" "ConfigMap" (printf "%s-members" (include "balsa.fullname" .))) }}
{{- end }}

{{/* Takes a list of the root context and an ordinal. */}}
{{- define "balsa.livePod" -}}
{{- $root := first . }}
{{- include "balsa.live" (list $root "v1" "Pod" (printf "%s-%d" (include "balsa.fullname" $root) (last .))) }}
{{- end }}

{{/* The live claim template, in the form of the values under "persistence". */}}
{{- define "balsa.livePersistence" -}}
{{- range include "balsa.liveStatefulSet" . | fromJson | dig "spec" "volumeClaimTemplates" list }}
{{- if eq .metadata.name "data" }}
size: {{ .spec.resources.requests.storage | quote }}
accessModes: {{ toJson .spec.accessModes }}
storageClass: {{ hasKey .spec "storageClassName" | ternary (.spec.storageClassName | default "-") "" | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/* The live members file, without comments. */}}
{{- define "balsa.liveMembers" -}}
{{- $members := include "balsa.liveConfigMap" . | fromJson | dig "data" "members" "" }}
{{- regexReplaceAll " *#.*" $members "" | trim }}
{{- end }}

{{- define "balsa.liveMemberCount" -}}
{{ include "balsa.liveMembers" . | splitList "\n" | compact | len }}
{{- end }}

{{/* A pause keeps the list, so that the guards know the size afterwards. Members ignore an empty list. */}}
{{- define "balsa.memberCount" -}}
{{- if int .Values.replicaCount }}
  {{- int .Values.memberCount | default (int .Values.replicaCount) }}
{{- else }}
  {{- include "balsa.liveMemberCount" . }}
{{- end }}
{{- end }}

{{- define "balsa.members" -}}
{{- range until (include "balsa.memberCount" . | int) }}
  {{- $pod := printf "%s-%d" (include "balsa.fullname" $) . }}
  {{- printf "%s=%s://%s.%s:2380\n" $pod (include "balsa.peerScheme" $) $pod (include "balsa.domain" $) }}
{{- end }}
{{- end }}
