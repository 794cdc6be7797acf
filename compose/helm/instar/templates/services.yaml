{{- $names := list (include "instar.name" .) }}
{{- if (.Values.readReplicas | default dict).count }}
{{- $names = append $names (include "instar.replicaName" .) }}
{{- end }}
{{- range $name := $names }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {app: {{ quote $name }}}
spec:
  # Members must resolve each other before they are ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: {{ quote $name }}}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    {{- if dig "monitoring" "serviceMonitor" false $.Values.AsMap }}
    - {name: metrics, port: 2381, targetPort: {{ ternary 2379 2381 (empty $.Values.tls.client.secretName) }}}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-client
  labels: {app: {{ quote $name }}}
  {{- with $.Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $.Values.service.type }}
  selector: {app: {{ quote $name }}}
  ports:
    - {name: client, port: 2379}
{{- end }}
