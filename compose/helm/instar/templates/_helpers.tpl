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

{{- define "instar.replicaName" -}}
{{ include "instar.name" . | trunc 44 | trimSuffix "-" }}-replica
{{- end }}

{{- define "instar.image" -}}
image: {{ .Values.image.repository }}{{ with .Values.image.tag }}:{{ . }}{{ end }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{- define "instar.limits" -}}
{{- with .Values.resources -}}
resources: {{- toYaml . | nindent 2 }}
{{ end -}}
securityContext: {{- toYaml (.Values.securityContext | default dict) | nindent 2 }}
{{- end }}

{{/* The variables with which instarctl presents the certificate of `tls.client`. */}}
{{- define "instar.clientCertificate" -}}
- {name: ETCDCTL_CACERT, value: /etc/instar/client/ca.crt}
- {name: ETCDCTL_CERT, value: /etc/instar/client/tls.crt}
- {name: ETCDCTL_KEY, value: /etc/instar/client/tls.key}
{{- end }}
