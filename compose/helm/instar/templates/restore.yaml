{{- $restore := .Values.restore | default dict }}
{{- if and $restore.fromArchive .Release.IsInstall }}
{{- $name := include "instar.name" . }}
{{- $resolved := include "instar.resolved" . | fromYaml }}
{{- $claim := printf "data-%s-0" $name }}
{{- if not (and .Values.archive.url $resolved.autoJoin) }}
{{- fail "restore.fromArchive needs archive.url and autoJoin" }}
{{- end }}
{{- /* Before a hook is created, Helm deletes any object of its name. */}}
{{- if not (include "instar.seesCluster" .) }}
{{- fail "restore.fromArchive works only with `helm install`, which can check that no volume is overwritten" }}
{{- end }}
{{- range $number := until (int .Values.replicas) }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name $number) }}
{{- fail (printf "the volume claim data-%s-%d exists. To replace its data with the archive's, first run `kubectl delete pvc --selector app=%s`" $name $number $name) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  labels: {app: {{ quote $name }}}
  annotations: {helm.sh/hook: pre-install, helm.sh/hook-weight: "-1"}
spec: {{- include "instar.claim" . | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    spec:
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
            - {name: ARCHIVE_URL, value: {{ quote .Values.archive.url }}}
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
            {{- if $restore.identitySecretName }}
            - {name: identities, mountPath: /etc/instar/identities, readOnly: true}
            {{- end }}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: {{ $claim }}}
        {{- with $restore.identitySecretName }}
        - name: identities
          secret: {secretName: {{ quote . }}}
        {{- end }}
{{- end }}
