{{- $name := include "instar.name" . }}
{{- $host := printf "$(ETCD_NAME).%s%s" $name (include "instar.zone" .) }}
{{- $client := .Values.tls.client }}
{{- $peer := .Values.tls.peer }}
{{- $archive := .Values.archive | default dict }}
{{- if and $archive.url (eq (empty $archive.recipients) (not $archive.unencrypted)) }}
{{- fail "archive.url needs either archive.recipients or archive.unencrypted" }}
{{- end }}
{{- /* The kubelet cannot present a certificate, so with TLS it probes a separate port. */}}
{{- $probePort := ternary "client" "metrics" (empty $client.secretName) }}
{{- $scrapePort := ternary "2379" "2381" (empty $client.secretName) }}
{{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" $scrapePort -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {app: {{ quote $name }}}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.replicas }}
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
      {{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" "topologySpreadConstraints" }}
      {{- with get $.Values $field }}
      {{ $field }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.podSecurityContext }}
      securityContext: {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        {{- with .Values.affinity }}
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
      containers:
        - name: instar
          image: {{ .Values.image.repository }}{{ with .Values.image.tag }}:{{ . }}{{ end }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: ETCD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- if $client.secretName }}
            # For `kubectl exec POD instarctl`.
            - {name: ETCDCTL_ENDPOINTS, value: "https://{{ $host }}:2379"}
            - {name: ETCDCTL_CACERT, value: /etc/instar/client/ca.crt}
            - {name: ETCDCTL_CERT, value: /etc/instar/client/tls.crt}
            - {name: ETCDCTL_KEY, value: /etc/instar/client/tls.key}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- if and $archive.url $archive.secretName }}
          envFrom:
            - secretRef: {name: {{ quote $archive.secretName }}}
          {{- end }}
          command: [/usr/local/bin/instar]
          args:
            - --data-dir=/var/lib/instar/data
            - --listen-client-urls={{ include "instar.scheme" $client }}://0.0.0.0:2379
            - --listen-peer-urls={{ include "instar.scheme" $peer }}://0.0.0.0:2380
            - --advertise-client-urls={{ include "instar.scheme" $client }}://{{ $host }}:2379
            - --initial-advertise-peer-urls={{ include "instar.scheme" $peer }}://{{ $host }}:2380
            - --initial-cluster={{ include "instar.initialCluster" . }}
            - --initial-cluster-token={{ $name }}
            - --initial-cluster-state={{ .Values.initialClusterState }}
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
            {{- with get $.Values $probe }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- end }}
          {{- range $field := list "resources" "securityContext" }}
          {{- with get $.Values $field }}
          {{ $field }}: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/instar}
            {{- range $side, $tls := .Values.tls }}
            {{- if $tls.secretName }}
            - {name: {{ $side }}-tls, mountPath: /etc/instar/{{ $side }}, readOnly: true}
            {{- end }}
            {{- end }}
      {{- if or $client.secretName $peer.secretName }}
      volumes:
        {{- range $side, $tls := .Values.tls }}
        {{- if $tls.secretName }}
        - name: {{ $side }}-tls
          secret: {secretName: {{ quote $tls.secretName }}}
        {{- end }}
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClassName }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
