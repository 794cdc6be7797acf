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
{{- $scheme := include "instar.scheme" (include "instar.resolved" . | fromYaml).peer }}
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
{{- with (include "instar.resolved" . | fromYaml).resources -}}
resources: {{- toYaml . | nindent 2 }}
{{ end -}}
securityContext: {{- toYaml (.Values.securityContext | default dict) | nindent 2 }}
{{- end }}

{{/* The variables with which instarctl presents the client certificate and root's password. */}}
{{- define "instar.credentials" -}}
{{- if .Values.tls.client.secretName }}
- {name: ETCDCTL_CACERT, value: /etc/instar/client/ca.crt}
- {name: ETCDCTL_CERT, value: /etc/instar/client/tls.crt}
- {name: ETCDCTL_KEY, value: /etc/instar/client/tls.key}
{{- end }}
{{- with dig "auth" "rootPassword" "secretName" "" .Values.AsMap }}
- {name: ETCDCTL_USER, value: root}
- name: ETCDCTL_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ quote . }}, key: {{ $.Values.auth.rootPassword.key | default "password" | quote }}}
{{- end }}
{{- end }}

{{/* The variables with which instarctl reaches the voters that are ready. */}}
{{- define "instar.client" -}}
- name: ETCDCTL_ENDPOINTS
  value: {{ include "instar.scheme" .Values.tls.client }}://{{ include "instar.name" . }}-client{{ include "instar.zone" . }}:2379
{{- include "instar.credentials" . }}
{{- if not (dig "auth" "rootPassword" "secretName" "" .Values.AsMap) }}
{{- with dig "readReplicas" "registerEnv" list .Values.AsMap }}
{{ toYaml . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields of a container that runs a script of files/. It ends in the list of arguments. */}}
{{- define "instar.script" -}}
{{ include "instar.image" .root }}
{{ include "instar.limits" .root }}
command: [/bin/sh, -euo, pipefail, -c]
args:
  - | {{- .root.Files.Get (printf "files/%s.sh" .file) | trim | nindent 4 }}
{{- end }}

{{/* The fields that the pods of all Jobs have. */}}
{{- define "instar.jobPod" -}}
restartPolicy: Never
enableServiceLinks: false
{{- with .Values.serviceAccountName }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- with get $.Values $field }}
{{ $field }}: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- with .Values.podSecurityContext }}
securityContext: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "instar.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.persistence.storageClassName }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ .Values.persistence.size }}
{{- end }}

{{/* Not empty if the values ask for a restore. */}}
{{- define "instar.restores" -}}
{{ if or (dig "restore" "fromArchive" false .Values.AsMap) (dig "restore" "backup" "claimName" "" .Values.AsMap) }}true{{ end }}
{{- end }}
