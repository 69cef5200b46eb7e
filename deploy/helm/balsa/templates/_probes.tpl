{{- define "balsa.defaultProbes" -}}
{{- /* Opening a large database may take up to ten minutes. */}}
startupProbe:
  httpGet: {path: /livez, port: metrics}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 300
{{- /* /livez needs no quorum, so the failure of other members never restarts this one. */}}
livenessProbe:
  httpGet: {path: /livez, port: metrics}
  periodSeconds: 10
  timeoutSeconds: 10
  failureThreshold: 6
{{- /* An election is shorter than three probes. */}}
readinessProbe:
  {{- /*
  A rollout waits for each pod, but a new cluster needs them all. So a corrected installation counts a pod as ready that
  only waits for the others. The path stays, to spare a restart. It has no effect once the state is "existing".
  */}}
  {{- $isCorrected := or (include "balsa.hasNeverStarted" .) (include "balsa.liveStatefulSet" . | contains "/readyz?bootstrap") }}
  httpGet: {path: "/readyz{{ if $isCorrected }}?bootstrap{{ end }}", port: metrics}
  periodSeconds: 5
  timeoutSeconds: 4
  failureThreshold: 3
  {{- with include "balsa.readinessDelaySeconds" . | int }}
  initialDelaySeconds: {{ . }}
  {{- end }}
{{- end }}

{{/* Each field in the values replaces that of the default probe. */}}
{{- define "balsa.probes" -}}
{{- range $name, $probe := include "balsa.defaultProbes" . | fromYaml }}
  {{- $custom := get $.Values $name | default dict }}
  {{- if or $custom.exec $custom.grpc $custom.tcpSocket }}
    {{- $probe = omit $probe "httpGet" }}
  {{- end }}
  {{- if dig "enabled" true $custom }}
    {{- dict $name (mergeOverwrite $probe (omit $custom "enabled")) | toYaml | nindent 0 }}
  {{- end }}
{{- end }}
{{- end }}
