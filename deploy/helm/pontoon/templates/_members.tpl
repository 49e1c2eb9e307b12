{{/* Members are the pods that hold replicas, or may get some at any time. The nodes list them in the annotation pontoon-members. */}}

{{/* The account with which the nodes use the Kubernetes API, if they do. It ignores admissionPolicy, which must restart no pod. */}}
{{- define "pontoon.account" -}}
{{- if and (.Values.publishMembers | default dict | dig "enabled" true) (not (regexMatch "^v?0[.][34][.]" (toString .Values.image.tag))) }}
{{- .Values.serviceAccountName | default (print (include "pontoon.fullname" .) "-nodes") }}
{{- end }}
{{- end }}

{{- define "pontoon.published" -}}
{{ if .Values.admissionPolicy.enabled }}{{ include "pontoon.account" . }}{{ end }}
{{- end }}

{{/* The label of objects with that annotation. It says whether the nodes keep it current. */}}
{{- define "pontoon.membersLabel" -}}
{{ if .Values.admissionPolicy.enabled }}pontoon-members: {{ if include "pontoon.published" . }}published{{ else }}unknown{{ end }}{{ end }}
{{- end }}

{{/* CEL: the members that the policy's parameter lists. It is empty if they are unknown. */}}
{{- define "pontoon.members" -}}
params.metadata.labels[?'pontoon-members'].orValue('') != 'published' ? [] :
params.metadata.?annotations[?'pontoon-members'].orValue('').split(',').filter(m, m.matches('-[0-9]+$'))
{{- end }}
