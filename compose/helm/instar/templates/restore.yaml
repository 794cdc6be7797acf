{{- if include "instar.restores" . }}
{{- $restore := .Values.restore }}
{{- $backup := $restore.backup | default dict }}
{{- $url := $restore.archiveURL | default .Values.archive.url }}
{{- $name := include "instar.name" . }}
{{- $resolved := include "instar.resolved" . | fromYaml }}
{{- $claim := printf "data-%s-0" $name }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $keepOrDelete := printf "the volumes of an earlier installation exist. To keep their data, unset the values in `restore`. To lose it, run `kubectl delete job,pvc --selector 'app in (%s, %s)'`" $name (include "instar.replicaName" .) }}
{{- if and $restore.fromArchive (or $backup.claimName (not $url)) }}
{{- fail "restore.fromArchive needs restore.archiveURL or archive.url, and excludes restore.backup" }}
{{- else if not $resolved.autoJoin }}
{{- fail "a restore needs autoJoin" }}
{{- else if not (include "instar.seesCluster" .) }}
{{- /* Before a hook is created, Helm deletes any object of its name. */}}
{{- fail "a restore needs `helm install`, which can check that no volume is overwritten" }}
{{- else if and $running (not (dig "metadata" "annotations" "instar/restored" "" $running)) }}
{{- fail "an upgrade restores nothing: run `helm uninstall`, delete the volume claims, and install with these values" }}
{{- end }}
{{- /* After a failed restore there is no StatefulSet, and an upgrade tries again. */}}
{{- if not $running }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- if regexMatch (printf "^data-%s-[1-9][0-9]*$" $name) .metadata.name }}
{{- fail $keepOrDelete }}
{{- end }}
{{- end }}
{{- /* The Job checks that an existing volume is empty. */}}
{{- if not (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  labels: {app: {{ quote $name }}}
  annotations: {helm.sh/hook: "pre-install,pre-upgrade", helm.sh/hook-weight: "-1"}
spec: {{- include "instar.claim" . | nindent 2 }}
---
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  labels: {app: {{ quote $name }}}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed,hook-succeeded
spec:
  backoffLimit: 0
  template:
    {{- with .Values.podLabels }}
    metadata:
      labels: {{- toYaml . | nindent 8 }}
    {{- end }}
    spec:
      {{- /* It binds the first member's volume. */}}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- include "instar.jobPod" . | nindent 6 }}
      containers:
        - name: restore
          {{- include "instar.script" (dict "root" . "file" "restore") | nindent 10 }}
            - restore
            {{- if .Values.archive.instanceCredentials }}
            - --instance-credentials
            {{- end }}
            {{- range $restore.exportArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: ARCHIVE_URL, value: {{ quote $url }}}
            - {name: BACKUP, value: "{{ if $backup.claimName }}/backups/{{ required "restore.backup needs a path" $backup.path }}{{ end }}"}
            - {name: BUMP, value: {{ int64 $backup.bumpRevision | default "" | quote }}}
            - {name: KEEP_OR_DELETE, value: {{ quote $keepOrDelete }}}
            - {name: POD, value: {{ $name }}-0}
            - {name: PEER_URL, value: "{{ include "instar.scheme" $resolved.peer }}://{{ $name }}-0.{{ $name }}{{ include "instar.zone" . }}:2380"}
            - {name: TOKEN, value: {{ quote $name }}}
            - {name: TMPDIR, value: /var/lib/instar}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.archive.secretName }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/instar}
            {{- if $backup.claimName }}
            - {name: backups, mountPath: /backups, readOnly: true}
            {{- end }}
            {{- if $restore.identitySecretName }}
            - {name: identities, mountPath: /etc/instar/identities, readOnly: true}
            {{- end }}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: {{ $claim }}}
        {{- with $backup.claimName }}
        - name: backups
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        {{- with $restore.identitySecretName }}
        - name: identities
          secret: {secretName: {{ quote . }}}
        {{- end }}
{{- end }}
{{- end }}
