{{- if .Values.podDisruptionBudget.enabled }}
{{- $name := include "instar.name" . -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {app: {{ quote $name }}}
spec:
  maxUnavailable: {{ .Values.podDisruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {app: {{ quote $name }}}
{{- end }}
