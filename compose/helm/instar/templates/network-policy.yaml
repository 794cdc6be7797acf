{{- if dig "networkPolicy" "enabled" true .Values.AsMap }}
{{- $name := include "instar.name" . }}
{{- $members := dict "key" "app" "operator" "In" "values" (list $name (include "instar.replicaName" .)) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {app: {{ quote $name }}}
spec:
  podSelector:
    matchExpressions: [{{ toJson $members }}]
  policyTypes: [Ingress]
  ingress:
    # Whoever reaches the peer port without TLS can read and write everything.
    - ports: [{port: 2380}]
      from:
        - podSelector:
            matchExpressions: [{{ toJson $members }}]
    - ports: [{port: 2379}, {port: 2381}]
{{- end }}
