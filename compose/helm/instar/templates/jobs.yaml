{{- $name := include "instar.name" . }}
{{- $resolved := include "instar.resolved" . | fromYaml }}

{{- /* Members must leave before their pods do, or the others would count them for the quorum. */}}
{{- $leaving := list }}
{{- $counts := dict $name .Values.replicas (include "instar.replicaName" .) (dig "readReplicas" "count" 0 .Values.AsMap) }}
{{- range $set, $count := $counts }}
{{- $running := dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" $.Release.Namespace $set) }}
{{- range $number := untilStep (int $count) (int $running) 1 }}
{{- $leaving = prepend $leaving (printf "%s-%d" $set $number) }}
{{- end }}
{{- end }}
{{- if and $resolved.autoJoin $leaving }}
---
{{ include "instar.job" (dict "root" . "task" "remove" "hook" "pre-upgrade" "env" (dict "PODS" (join " " $leaving))) }}
{{- end }}

{{- if dig "auth" "rootPassword" "secretName" "" .Values.AsMap }}
---
{{ include "instar.job" (dict "root" . "task" "enable-auth" "hook" "post-install,post-upgrade" "env" dict) }}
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
  annotations:
    helm.sh/hook: {{ $job.hook }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 4
  template:
    spec:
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
