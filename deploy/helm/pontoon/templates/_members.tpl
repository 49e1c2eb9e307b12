{{/* Members are the pods that hold replicas, or may get some at any time. The nodes list them in the annotation pontoon-members. */}}

{{/* The account with which the nodes use the Kubernetes API, if they do. It ignores admissionPolicy, which must restart no pod. */}}
{{- define "pontoon.account" -}}
{{- if and (.Values.publishMembers | default dict | dig "enabled" true) (not (regexMatch "^v?0[.][34][.]" (toString .Values.image.tag))) }}
{{- .Values.serviceAccountName | default (print (include "pontoon.fullname" .) "-nodes") }}
{{- end }}
{{- end }}

{{/* Nodes of 0.5.0 need a permission that a namespace's admin cannot grant, so they publish only where they already do. */}}
{{- define "pontoon.published" -}}
{{- if and .Values.admissionPolicy.enabled (or (not (include "pontoon.patchesStatus" .)) (include "pontoon.live" . | fromJson).listed) }}
{{- include "pontoon.account" . }}
{{- end }}
{{- end }}

{{- define "pontoon.patchesStatus" -}}
{{ regexFind "^v?0[.]5[.]" (toString .Values.image.tag) }}
{{- end }}

{{/* The label of objects with that annotation. It says whether the nodes keep it current. */}}
{{- define "pontoon.membersLabel" -}}
{{ if .Values.admissionPolicy.enabled }}pontoon-members: {{ if include "pontoon.published" . }}published{{ else }}unknown{{ end }}{{ end }}
{{- end }}

{{/* Annotations that let this upgrade scale in without a list of members, because its job has run. */}}
{{- define "pontoon.shrinks" -}}
{{- $live := include "pontoon.live" . | fromJson }}
{{- $shrinks := dict }}
{{- range $name, $set := ternary $live.sets dict (empty (and $live.listed (include "pontoon.published" .))) }}
{{- $_ := set $shrinks (print "shrink." $name) (printf "%v-to-%v" .spec.replicas (include "pontoon.sets" $ | fromJson | dig $name "replicaCount" 0)) }}
{{- end }}
{{- toJson $shrinks }}
{{- end }}
