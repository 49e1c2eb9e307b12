{{- $name := include "pontoon.fullname" . }}
{{- if and .Values.admissionPolicy.enabled (ne $name .Release.Name) }}
{{- /* The annotation makes Argo CD apply it before anything else. */}}
{{ include "pontoon.policy" (dict "root" . "name" "rename" "annotations" (dict "argocd.argoproj.io/sync-wave" "-1")
  "selector" (dict "app.kubernetes.io/name" .Release.Name | toJson)) }}
# 0.3.0 named a dependency after the release, which helm template cannot find out. While such pods exist, this keeps
# their cluster from being pruned, and an empty one from being created.
spec:
  paramKind: {apiVersion: v1, kind: Pod}
  matchConstraints:
    resourceRules:
    - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets], resourceNames: [{{ $name }}], operations: [CREATE, UPDATE]}
    - {apiGroups: ["*"], apiVersions: [v1], resources: [statefulsets, services, networkpolicies, poddisruptionbudgets],
      resourceNames: [{{ quote .Release.Name }}, {{ .Release.Name }}-peers], operations: [DELETE]}
  validations:
  - expression: >-
      params.spec.?subdomain.orValue('') != '{{ .Release.Name }}-peers' || !params.spec.containers.exists(c, c.name == 'pontoon') ||
      'app.kubernetes.io/instance' in params.metadata.labels
    reason: Forbidden
    message: this would replace the Pontoon cluster {{ .Release.Name }} with an empty one; set its fullnameOverride to {{ .Release.Name }}
{{- end }}
