{{- if (include "instar.resolved" . | fromYaml).generatesPeerCertificate }}
{{- $name := include "instar.name" . }}
{{- $secretName := printf "%s-peer-tls" $name }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace $secretName).data }}
{{- if not $data }}
{{- $hosts := list }}
{{- range $set := list $name (include "instar.replicaName" .) }}
{{- range $number := until 32 }}
{{- $hosts = append $hosts (printf "%s-%d.%s%s" $set $number $set (include "instar.zone" $)) }}
{{- end }}
{{- end }}
{{- /* The CA signs this one certificate, and its key is not kept. */}}
{{- $ca := genCA (printf "%s peers" $name) 36500 }}
{{- $certificate := genSignedCert $name nil $hosts 36500 $ca }}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $certificate.Cert) "tls.key" (b64enc $certificate.Key) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secretName }}
  labels: {app: {{ quote $name }}}
  # The volumes outlive the release, and their members need TLS.
  annotations: {helm.sh/resource-policy: keep}
type: kubernetes.io/tls
data: {{- toYaml $data | nindent 2 }}
{{- end }}
