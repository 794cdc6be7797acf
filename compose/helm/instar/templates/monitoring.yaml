{{- $name := include "instar.name" . }}
{{- $monitoring := .Values.monitoring | default dict }}
{{- $labels := merge (dict "app" $name) ($monitoring.labels | default dict) }}
{{- if $monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchExpressions:
      - {key: app, operator: In, values: [{{ quote $name }}, {{ include "instar.replicaName" . | quote }}]}
  endpoints:
    # Only the headless Services have this port, and they list members that are not ready too.
    - port: metrics
      # The alerts expect one job per cluster, with "instar" in its name.
      relabelings:
        - {targetLabel: job, replacement: instar/{{ .Release.Namespace }}/{{ $name }}}
{{- end }}
{{- if $monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec: {{- .Files.Get "files/alerts.yaml" | nindent 2 }}
{{- end }}
