{{- if and (include "pontoon.account" .) (not .Values.serviceAccountName) }}
apiVersion: v1
kind: ServiceAccount
{{ include "pontoon.metadata" (list . "-nodes") }}
  # During a rollback to 0.4.0, Kubernetes may still have to recreate pods that use it.
  annotations: {helm.sh/resource-policy: keep}
{{- end }}
{{- if include "pontoon.published" . }}
{{- $name := include "pontoon.fullname" . }}
---
# Lets the nodes publish the members. A pool that the values lack may still have some, so StatefulSets are not named.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "pontoon.metadata" (list . "-nodes") }}
rules:
- {apiGroups: [""], resources: [pods], verbs: [get]}
- {apiGroups: [""], resources: [services], verbs: [list]}
- {apiGroups: [""], resources: [services/status], resourceNames: [{{ $name }}-peers, {{ $name }}-members], verbs: [patch]}
- {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
- {apiGroups: [apps], resources: [statefulsets/status], verbs: [patch]}
- {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [list]}
- {apiGroups: [policy], resources: [poddisruptionbudgets], resourceNames: [{{ $name }}, {{ $name }}-members], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "pontoon.metadata" (list . "-nodes") }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-nodes}
subjects: # running pods keep their account until they restart
{{- $accounts := list (include "pontoon.account" .) }}
{{- range (include "pontoon.live" . | fromJson).sets }}{{ $accounts = append $accounts .spec.template.spec.serviceAccountName }}{{ end }}
{{- range compact $accounts | uniq }}
- {kind: ServiceAccount, name: {{ quote . }}}
{{- end }}
{{- end }}
