{{/*
Resolves the values that can be `auto`, and returns them as YAML.

`auto` turns a feature on in a new installation. In one that predates this chart it stays off, so
that an upgrade changes no behaviour. An annotation on the StatefulSet tells them apart. Without a
cluster, as in `helm template`, every lookup is empty, and the installation counts as new.

Compaction deletes history for good, so it is on only where the installation is known to be new.
*/}}
{{- define "instar.resolved" -}}
{{- $name := include "instar.name" . }}
{{- $values := .Values.AsMap }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $annotations := dig "metadata" "annotations" dict $running }}
{{- $isProduction := or (empty $running) (hasKey $annotations "instar/production-defaults") }}

{{- $autoJoin := dig "autoJoin" false $values }}
{{- if eq (toString $autoJoin) "auto" }}{{ $autoJoin = $isProduction }}{{ end }}

{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name) }}
{{- $isKnownNew := and (not (empty (include "instar.seesCluster" .))) (empty $claim) }}
{{- $keepsHistory := ternary (not $isKnownNew) (hasKey $annotations "instar/keeps-history") (empty $running) }}
{{- $retention := dig "compaction" "retention" "0" $values }}
{{- /* A file of values gives a float, which would print as 1e+06. */}}
{{- if not (kindIs "string" $retention) }}{{ $retention = int64 $retention | toString }}{{ end }}
{{- if eq $retention "auto" }}
{{- $extra := list .Values.extraArgs .Values.extraEnv | toJson | lower | replace "_" "-" }}
{{- $retention = and $isProduction (not $keepsHistory) (not (contains "auto-compaction" $extra)) | ternary "1h" "0" }}
{{- end }}

{{- $early := dig "compaction" "early" false $values }}
{{- if eq (toString $early) "auto" }}
{{- $early = and (ne $retention "0") (ternary $isKnownNew (hasKey $annotations "instar/compacts-early") (empty $running)) }}
{{- end }}

{{- /* Peer URLs are part of the membership, so members with data keep their scheme. */}}
{{- $generate := dig "tls" "peer" "generate" false $values }}
{{- if .Values.tls.peer.secretName }}
{{- $generate = false }}
{{- else if and (eq (toString $generate) "auto") $running }}
{{- $generate = hasKey $annotations "instar/generated-peer-certificate" }}
{{- else if eq (toString $generate) "auto" }}
{{- $secret := lookup "v1" "Secret" .Release.Namespace (printf "%s-peer-tls" $name) }}
{{- $generate = and (not (empty (include "instar.seesCluster" .))) (or (not (empty $secret)) (empty $claim)) }}
{{- end }}

{{- /* An empty cluster in place of a lost one would have no password, and hide the archive's data. */}}
{{- $isProtected := or (dig "archive" "url" "" $values) (dig "auth" "rootPassword" "secretName" "" $values) }}

{{- $requests := dict "requests" (dict "cpu" "250m" "memory" "512Mi") }}
isProduction: {{ $isProduction }}
autoJoin: {{ $autoJoin }}
foundsOnce: {{ and $autoJoin $isProtected (include "instar.seesCluster" .) | empty | not }}
keepsHistory: {{ and $isProduction $keepsHistory }}
retention: {{ quote $retention }}
compactsEarly: {{ $early }}
generatesPeerCertificate: {{ $generate }}
peer:
  secretName: {{ ternary (printf "%s-peer-tls" $name) .Values.tls.peer.secretName $generate | quote }}
resources: {{ .Values.resources | default (ternary $requests dict $isProduction) | toJson }}
{{- end }}

{{/*
Fails where lookups would have made the installation safer: they let the chart keep a generated peer
certificate, and remember that the cluster has been founded.
*/}}
{{- define "instar.checkSafety" -}}
{{- if and (not (include "instar.seesCluster" .)) (ne .Values.initialClusterState "existing") }}
{{- $needs := list }}
{{- if and (not .Values.tls.peer.secretName) (eq (toString (dig "tls" "peer" "generate" false .Values.AsMap)) "auto") }}
{{- $needs = append $needs "tls.peer.secretName, a Secret with the peers' certificate (or tls.peer.generate=false, with which any pod that reaches the peer port gets all data)" }}
{{- end }}
{{- if and (dig "auth" "rootPassword" "secretName" "" .Values.AsMap) (eq .Values.initialClusterState "auto") }}
{{- $needs = append $needs "initialClusterState=new, and change that to existing once the cluster runs, or pods that have lost their volumes found an empty cluster without a password" }}
{{- end }}
{{- if $needs }}
{{- fail (printf "the chart cannot see the cluster, as under `helm template` or Argo CD. For an installation that already runs, set initialClusterState=existing, and if `helm install` has made it, tls.peer.secretName=%s-peer-tls. For a new one, set %s" (include "instar.name" .) (join "; and set " $needs)) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Not empty if lookups work: a cluster answers with a list, even if that has no items. */}}
{{- define "instar.seesCluster" -}}
{{ if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true{{ end }}
{{- end }}
