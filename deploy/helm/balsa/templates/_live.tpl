{{/*
An object that Kubernetes has now, as JSON. Takes a list of the root context, the API version, the kind and the name.
An empty name gives a list. The object is empty if it is missing, and with Argo CD and `helm template`.
CI replaces this file with a mock.
*/}}
{{- define "balsa.live" -}}
{{ lookup (index . 1) (index . 2) (first .).Release.Namespace (last .) | toJson }}
{{- end }}
