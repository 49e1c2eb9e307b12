{{/* tls.peerCA, which helm upgrade --reuse-values may lack. */}}
{{- define "pontoon.peerCA" -}}
{{ and .Values.tls.enabled .Values.tls.peerCA | default "shared" }}
{{- end }}

{{/* Not empty while the nodes trust both the shared CA and their own. */}}
{{- define "pontoon.trustsBothCAs" -}}
{{ if has (include "pontoon.peerCA" .) (list "prepare" "switch") }}true{{ end }}
{{- end }}

{{/* The volumes with a node's peer certificates and root's password, as a JSON object by mount path. */}}
{{- define "pontoon.nodeSecrets" -}}
{{- $name := include "pontoon.fullname" . }}
{{- $volumes := dict }}
{{- if .Values.tls.enabled }}
{{- $suffix := ternary "-nodes" "-peers" (has (include "pontoon.peerCA" .) (list "switch" "separate")) }}
{{- $_ := set $volumes "/tls/peers" (dict "name" "tls-peers" "secret" (dict "secretName" (print $name $suffix) "defaultMode" 0440)) }}
{{- end }}
{{- if include "pontoon.trustsBothCAs" . }}
{{- $sources := list }}
{{- range list "peers" "nodes" }}
{{- $items := list (dict "key" "ca.crt" "path" (print . ".crt")) }}
{{- $sources = append $sources (dict "secret" (dict "name" (print $name "-" .) "items" $items)) }}
{{- end }}
{{- $_ := set $volumes "/tls/peer-cas" (dict "name" "tls-peer-cas" "projected" (dict "sources" $sources)) }}
{{- end }}
{{- if .Values.auth.enabled }}
{{- /* Optional, because only a new cluster needs it. Without the file, such a node exits. */}}
{{- $secret := dict "secretName" .Values.auth.rootPasswordSecret "defaultMode" 0440 "optional" true }}
{{- $_ := set $volumes "/auth" (dict "name" "auth" "secret" $secret) }}
{{- end }}
{{- toJson $volumes }}
{{- end }}
