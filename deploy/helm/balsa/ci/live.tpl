{{/*
Replaces templates/_live.tpl in CI. It reads the objects from live.yaml, and the state of each pod from pods.txt.
A state may end with @ and the time at which the pod was created. If the file "orphaned" is not empty, the pods have
lost their StatefulSet.
*/}}
{{- define "balsa.live" -}}
{{- $files := (first .).Files }}
{{- $objects := dict "StatefulSet/" (dict "items" list) }}
{{- range $files.Get "live.yaml" | splitList "\n---\n" | compact }}
  {{- $object := fromYaml . }}
  {{- $_ := set $objects (print $object.kind "/" $object.metadata.name) $object }}
{{- end }}
{{- $spec := dig "StatefulSet/balsa" "spec" "template" "spec" dict $objects }}
{{- if $files.Get "orphaned" }}{{ $_ := unset $objects "StatefulSet/balsa" }}{{ end }}
{{- $statuses := include "mock.podStatuses" . | fromYaml }}
{{- range $ordinal, $state := $files.Get "pods.txt" | trim | splitList " " | compact }}
  {{- $parts := split "@" $state }}
  {{- $metadata := dict "creationTimestamp" ($parts._1 | default "2020-01-01T00:00:00Z") }}
  {{- $_ := set $objects (printf "Pod/balsa-%d" $ordinal) (dict "metadata" $metadata "spec" $spec "status" (get $statuses $parts._0)) }}
{{- end }}
{{- get $objects (print (index . 2) "/" (last .)) | default dict | toJson }}
{{- end }}

{{- define "mock.podStatuses" -}}
unscheduled:
  phase: Pending
pulling:
  containerStatuses: [{name: etcd, state: {waiting: {reason: ImagePullBackOff}}, lastState: {}, restartCount: 0}]
crashed:
  containerStatuses: [{name: etcd, state: {waiting: {reason: CrashLoopBackOff}}, lastState: {terminated: {exitCode: 1}}}]
waiting:
  conditions: [{type: Ready, status: "False", lastTransitionTime: "2026-03-01T17:00:00Z"}]
  containerStatuses: [{name: etcd, state: {running: {startedAt: "2026-03-01T17:00:00Z"}}}]
was-ready:
  conditions: [{type: Ready, status: "False", lastTransitionTime: "2026-03-01T17:05:00Z"}]
  containerStatuses: [{name: etcd, state: {running: {startedAt: "2026-03-01T17:00:00Z"}}}]
was-ready-and-crashed:
  conditions: [{type: Ready, status: "False", lastTransitionTime: "2026-03-01T17:05:00Z"}]
  containerStatuses: [{name: etcd, state: {waiting: {}}, lastState: {terminated: {startedAt: "2026-03-01T17:00:00Z"}}}]
ready:
  conditions: [{type: Ready, status: "True"}]
  containerStatuses: [{name: etcd, state: {running: {startedAt: "2026-03-01T17:00:00Z"}}}]
{{- end }}
