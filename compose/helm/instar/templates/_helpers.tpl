{{/* A StatefulSet's name can have 52 characters, because labels of its pods add a suffix. */}}
{{- define "instar.name" -}}
{{ .Values.fullnameOverride | default .Release.Name | trunc 52 | trimSuffix "-" }}
{{- end }}

{{/* What follows the name of a Service in DNS. */}}
{{- define "instar.zone" -}}
{{ with .Values.clusterDomain }}.{{ $.Release.Namespace }}.svc.{{ . }}{{ end }}
{{- end }}

{{/* The URL scheme for `tls.client` or `tls.peer`. */}}
{{- define "instar.scheme" -}}
{{ if .secretName }}https{{ else }}http{{ end }}
{{- end }}

{{- define "instar.initialCluster" -}}
{{- $name := include "instar.name" . }}
{{- $scheme := include "instar.scheme" .Values.tls.peer }}
{{- range $number := until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" $name $number }}
{{- if $number }},{{ end }}{{ $pod }}={{ $scheme }}://{{ $pod }}.{{ $name }}{{ include "instar.zone" $ }}:2380
{{- end }}
{{- end }}
