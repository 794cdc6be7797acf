{{- $name := include "instar.name" . }}
{{- $resolved := include "instar.resolved" . | fromYaml }}

{{- /* Members must leave before their pods do, or the others would count them for the quorum. */}}
{{- $counts := list }}
{{- $shrinks := false }}
{{- range $set, $count := dict $name .Values.replicas (include "instar.replicaName" .) (dig "readReplicas" "count" 0 .Values.AsMap) }}
{{- $counts = append $counts (printf "%s=%d" $set (int $count)) }}
{{- $running := dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" $.Release.Namespace $set) }}
{{- $shrinks = or $shrinks (gt (int $running) (int $count)) }}
{{- end }}
{{- if and $resolved.autoJoin (include "instar.seesCluster" .) }}
{{- /* A rollback runs the hooks of the revision that it returns to, so each revision has one. */}}
{{- range $hook := ternary (list "pre-upgrade" "pre-rollback") (list "pre-rollback") $shrinks }}
---
{{ include "instar.job" (dict "root" $ "task" "remove" "hook" $hook "env" (dict "COUNTS" (join " " $counts) "HOOK" $hook)) }}
{{- end }}
{{- end }}

{{- $founded := printf "%s-founded" $name }}
{{- $records := and $resolved.foundsOnce (or .Release.IsInstall (not (lookup "v1" "ConfigMap" .Release.Namespace $founded))) }}
{{- $hasPassword := not (empty (dig "auth" "rootPassword" "secretName" "" .Values.AsMap)) }}
{{- if or $hasPassword $records }}
---
{{ include "instar.job" (dict "root" . "task" "set-up" "hook" "post-install,post-upgrade" "env" (dict "ENABLE_AUTH" $hasPassword)) }}
{{- end }}

{{- /* This outlasts the volumes, and tells files/prepare.sh that the release has had a cluster. */}}
{{- if $records }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $founded }}
  annotations: {helm.sh/hook: "post-install,post-upgrade", helm.sh/hook-weight: "1"}
data: {founded: "true"}
{{- end }}
{{- /* Helm deletes the object of a hook only to make room for another hook of its name. */}}
{{- if include "instar.seesCluster" . }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $founded }}
  annotations:
    helm.sh/hook: pre-install,post-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{- /* A Job that runs a script of files/ as a client of the cluster. */}}
{{- define "instar.job" }}
{{- $job := . }}
{{- with .root }}
{{- $name := include "instar.name" . -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name | trunc 51 | trimSuffix "-" }}-{{ $job.task }}
  labels: {app: {{ quote $name }}}
  annotations:
    helm.sh/hook: {{ $job.hook }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 3
  template:
    {{- with .Values.podLabels }}
    metadata:
      labels: {{- toYaml . | nindent 8 }}
    {{- end }}
    spec:
      {{- /* A client may share a node with a member. */}}
      {{- with (omit (.Values.affinity | default dict) "podAntiAffinity") }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- include "instar.jobPod" . | nindent 6 }}
      containers:
        - name: {{ $job.task }}
          {{- include "instar.script" (dict "root" . "file" $job.task) | nindent 10 }}
          env:
            {{- include "instar.client" . | nindent 12 }}
            {{- range $variable, $value := $job.env }}
            - {name: {{ $variable }}, value: {{ quote $value }}}
            {{- end }}
      {{- with .Values.tls.client.secretName }}
          volumeMounts:
            - {name: client-tls, mountPath: /etc/instar/client, readOnly: true}
      volumes:
        - name: client-tls
          secret: {secretName: {{ quote . }}}
      {{- end }}
{{- end }}
{{- end }}
