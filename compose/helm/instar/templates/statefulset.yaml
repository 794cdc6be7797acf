{{- include "instar.checkSafety" . }}
{{- include "instar.statefulSet" (dict "root" . "isReplica" false) }}
{{- if (.Values.readReplicas | default dict).count }}
---
{{ include "instar.statefulSet" (dict "root" . "isReplica" true) }}
{{- end }}

{{- define "instar.statefulSet" }}
{{- $isReplica := .isReplica }}
{{- with .root }}
{{- $root := . }}
{{- $cluster := include "instar.name" . }}
{{- $name := ternary (include "instar.replicaName" .) $cluster $isReplica }}
{{- /* The values that the replicas have apart from the voters. */}}
{{- $own := ternary .Values.readReplicas .Values $isReplica }}
{{- $host := printf "$(ETCD_NAME).%s%s" $name (include "instar.zone" .) }}
{{- $resolved := include "instar.resolved" . | fromYaml }}
{{- $client := .Values.tls.client }}
{{- $peer := $resolved.peer }}
{{- $sides := dict "client" $client "peer" $peer }}
{{- $peerURL := printf "%s://%s:2380" (include "instar.scheme" $peer) $host }}
{{- $registers := and $isReplica $own.register | default false }}
{{- $archive := .Values.archive | default dict }}
{{- if and $archive.url (eq (empty $archive.recipients) (not $archive.unencrypted)) }}
{{- fail "archive.url needs either archive.recipients or archive.unencrypted" }}
{{- end }}
{{- $extra := list .Values.extraArgs .Values.extraEnv | toJson | lower | replace "_" "-" }}
{{- if and $resolved.autoJoin (gt (int .Values.replicas) 1) (contains "force-new-cluster" $extra) }}
{{- fail "with --force-new-cluster, each pod would become a cluster of its own. Instead, run `kubectl exec SURVIVOR -c instar -- touch force-new-cluster`, and delete that pod" }}
{{- end }}
{{- $extraNames := list }}
{{- range .Values.extraEnv }}{{ $extraNames = append $extraNames .name }}{{ end }}
{{- $restores := include "instar.restores" . }}
{{- /* The kubelet cannot present a certificate, so with TLS it probes a separate port. */}}
{{- $probePort := ternary "client" "metrics" (empty $client.secretName) }}
{{- $scrapePort := ternary "2379" "2381" (empty $client.secretName) }}
{{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" $scrapePort -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {app: {{ quote $name }}}
  {{- if or $resolved.isProduction $resolved.generatesPeerCertificate $restores }}
  # What the next upgrade must know about the installation.
  annotations:
    {{- if $restores }}
    instar/restored: "true"
    {{- end }}
    {{- if $resolved.isProduction }}
    instar/production-defaults: "true"
    {{- end }}
    {{- if $resolved.compactsEarly }}
    instar/compacts-early: "true"
    {{- end }}
    {{- if $resolved.keepsHistory }}
    instar/keeps-history: "true"
    {{- end }}
    {{- if $resolved.generatesPeerCertificate }}
    instar/generated-peer-certificate: "true"
    {{- end }}
  {{- end }}
spec:
  serviceName: {{ $name }}
  replicas: {{ ternary $own.count .Values.replicas $isReplica }}
  # Start all pods at once: none becomes ready without a quorum.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: {{ quote $name }}}
  template:
    metadata:
      labels:
        app: {{ quote $name }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations: {{- mergeOverwrite $scrape (.Values.podAnnotations | default dict) | toYaml | nindent 8 }}
    spec:
      terminationGracePeriodSeconds: 30
      # A Service whose name starts with "etcd" would add variables that look like settings.
      enableServiceLinks: false
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- range $field := list "nodeSelector" "tolerations" }}
      {{- with get $own $field }}
      {{ $field }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      topologySpreadConstraints:
        {{- with $own.topologySpreadConstraints }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: {{ quote $name }}}
        {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.podSecurityContext }}
      securityContext: {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        {{- with $own.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: {{ quote $name }}}
        {{- end }}
      {{- if or $resolved.autoJoin $registers }}
      initContainers:
        - name: {{ ternary "register" "prepare" $registers }}
          {{- include "instar.script" (dict "root" . "file" "prepare") | nindent 10 }}
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: PEER_URL, value: {{ $peerURL | replace "ETCD_NAME" "POD" | quote }}}
            - {name: AUTO_JOIN, value: {{ quote $resolved.autoJoin }}}
            - {name: REGISTER, value: {{ quote $registers }}}
            - {name: PEER_TLS, value: {{ not (empty $peer.secretName) | quote }}}
            - {name: IS_VOTER, value: {{ not $isReplica | quote }}}
            {{- if $resolved.foundsOnce }}
            - name: FOUNDED
              valueFrom:
                configMapKeyRef: {name: {{ $cluster }}-founded, key: founded, optional: true}
            {{- end }}
            {{- include "instar.client" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/instar}
          {{- if $client.secretName }}
            - {name: client-tls, mountPath: /etc/instar/client, readOnly: true}
          {{- end }}
      {{- end }}
      containers:
        - name: instar
          {{- include "instar.image" . | nindent 10 }}
          env:
            - name: ETCD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- if not (has "ETCD_ZONE" $extraNames) }}
            # Kubernetes copies this label from the node, by default since 1.35. Empty means no zone.
            - name: ETCD_ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            {{- end }}
            {{- if and $isReplica $resolved.autoJoin (not (has "ETCD_AUTO_JOIN_REPLICA" $extraNames)) }}
            # Not a flag, which an older image would refuse.
            - {name: ETCD_AUTO_JOIN_REPLICA, value: "true"}
            {{- end }}
            {{- if $client.secretName }}
            # For `kubectl exec POD instarctl`.
            - {name: ETCDCTL_ENDPOINTS, value: "https://{{ $host }}:2379"}
            {{- end }}
            {{- with include "instar.credentials" . | trim }}
            {{- . | nindent 12 }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- if and $archive.url $archive.secretName }}
          envFrom:
            - secretRef: {name: {{ quote $archive.secretName }}}
          {{- end }}
          # `instarctl doctor` checks the disk of its working directory.
          workingDir: /var/lib/instar
          {{- if $resolved.autoJoin }}
          command:
            - /bin/sh
            - -c
            - | {{- .Files.Get "files/start.sh" | trim | nindent 14 }}
            - instar
          {{- else }}
          command: [/usr/local/bin/instar]
          {{- end }}
          args:
            - --data-dir=/var/lib/instar/data
            - --listen-client-urls={{ include "instar.scheme" $client }}://0.0.0.0:2379
            - --listen-peer-urls={{ include "instar.scheme" $peer }}://0.0.0.0:2380
            - --advertise-client-urls={{ include "instar.scheme" $client }}://{{ $host }}:2379
            - --initial-advertise-peer-urls={{ $peerURL }}
            - --initial-cluster={{ include "instar.initialCluster" . }}{{ if $isReplica }},$(ETCD_NAME)={{ $peerURL }}{{ end }}
            - --initial-cluster-token={{ $cluster }}
            - --initial-cluster-state={{ ternary "existing" .Values.initialClusterState $isReplica | replace "auto" "new" }}
            {{- if $resolved.autoJoin }}
            - --auto-join
            {{- end }}
            {{- if ne $resolved.retention "0" }}
            - --auto-compaction-mode={{ dig "compaction" "mode" "periodic" .Values.AsMap }}
            - --auto-compaction-retention={{ $resolved.retention }}
            {{- end }}
            {{- if $resolved.compactsEarly }}
            - --early-compaction
            {{- end }}
            {{- with .Values.leaderPriority }}
            - --leader-priority={{ . }}
            {{- end }}
            {{- if $client.secretName }}
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --cert-file=/etc/instar/client/tls.crt
            - --key-file=/etc/instar/client/tls.key
            {{- if $client.requireCertificate }}
            - --trusted-ca-file=/etc/instar/client/ca.crt
            - --client-cert-auth
            {{- end }}
            {{- end }}
            {{- if $peer.secretName }}
            - --peer-cert-file=/etc/instar/peer/tls.crt
            - --peer-key-file=/etc/instar/peer/tls.key
            - --peer-trusted-ca-file=/etc/instar/peer/ca.crt
            - --peer-client-cert-auth
            {{- end }}
            {{- if $resolved.generatesPeerCertificate }}
            # Only members have this CA's certificate, and a new pod's address is not in DNS at once.
            - --peer-skip-client-san-verification
            {{- end }}
            {{- if $archive.url }}
            - --archive-url={{ $archive.url }}
            - --archive-retention={{ $archive.retention }}
            {{- if $archive.unencrypted }}
            - --archive-unencrypted
            {{- else }}
            - --archive-recipient={{ join "," $archive.recipients }}
            {{- end }}
            {{- if $archive.instanceCredentials }}
            - --archive-instance-credentials
            {{- end }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            {{- if $client.secretName }}
            - {name: metrics, containerPort: 2381}
            {{- end }}
          {{- range $probe := list "startupProbe" "livenessProbe" "readinessProbe" }}
          {{ $probe }}:
            httpGet: {path: {{ eq $probe "readinessProbe" | ternary "/readyz" "/livez" }}, port: {{ $probePort }}}
            {{- with get $root.Values $probe }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- end }}
          {{- include "instar.limits" . | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/instar}
            {{- range $side, $tls := $sides }}
            {{- if $tls.secretName }}
            - {name: {{ $side }}-tls, mountPath: /etc/instar/{{ $side }}, readOnly: true}
            {{- end }}
            {{- end }}
      {{- if or $client.secretName $peer.secretName }}
      volumes:
        {{- range $side, $tls := $sides }}
        {{- if $tls.secretName }}
        - name: {{ $side }}-tls
          secret: {secretName: {{ quote $tls.secretName }}}
        {{- end }}
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec: {{- include "instar.claim" . | nindent 8 }}
{{- end }}
{{- end }}
