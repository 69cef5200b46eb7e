{{/* Replaces templates/_live.tpl in CI. It reads the objects from live.yaml, and the state of each pod from pods.txt. */}}
{{- define "balsa.live" -}}
{{- $files := (first .).Files }}
{{- $objects := dict }}
{{- range $files.Get "live.yaml" | splitList "\n---\n" }}
  {{- $object := fromYaml . }}
  {{- $_ := set $objects (print $object.kind "/" $object.metadata.name) $object }}
{{- end }}
{{- $statuses := include "mock.podStatuses" . | fromYaml }}
{{- range $ordinal, $state := $files.Get "pods.txt" | trim | splitList " " | compact }}
  {{- $_ := set $objects (printf "Pod/balsa-%d" $ordinal) (dict "status" (get $statuses $state)) }}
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
ready:
  conditions: [{type: Ready, status: "True"}]
  containerStatuses: [{name: etcd, state: {running: {startedAt: "2026-03-01T17:00:00Z"}}}]
{{- end }}
