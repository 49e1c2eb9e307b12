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
{{- /* The permissions are kept so that running nodes can see that publishing is disabled, and delete their list. */}}
# Lets the nodes publish the members. A namespace's admin must be able to grant all of this.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "pontoon.metadata" (list . "-nodes") }}
  annotations: {helm.sh/resource-policy: keep}
rules:
- {apiGroups: [""], resources: [pods], verbs: [get]}
- {apiGroups: [""], resources: [services], verbs: [list]}
- {apiGroups: [""], resources: [services{{ if include "pontoon.patchesStatus" . }}, services/status{{ end }}], resourceNames: [{{ $name }}-peers, {{ $name }}-members], verbs: [patch]}
# Without these, a node of 0.5.0 would admit a pod that it has not listed.
- {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
- {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "pontoon.metadata" (list . "-nodes") }}
  annotations: {helm.sh/resource-policy: keep}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-nodes}
subjects: # running pods keep their account until they restart
{{- $accounts := list (include "pontoon.account" .) }}
{{- range (include "pontoon.live" . | fromJson).sets }}{{ $accounts = append $accounts .spec.template.spec.serviceAccountName }}{{ end }}
{{- range compact $accounts | uniq }}
- {kind: ServiceAccount, name: {{ quote . }}}
{{- end }}
{{- end }}
