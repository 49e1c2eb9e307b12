{{/*
A binding, and the head of its ValidatingAdmissionPolicy. Kubernetes evaluates the policy once for each of the cluster's
objects of its paramKind, and all must pass. It takes a dict with root, name (a suffix), and optionally annotations.
*/}}
{{- define "pontoon.policy" -}}
{{- $name := printf "%s-%s" (include "pontoon.globalName" .root) .name }}
{{- $metadata := merge (pick . "annotations") (dict "name" $name "labels" (include "pontoon.labels" .root | fromYaml)) -}}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {{- toYaml $metadata | nindent 2 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
  matchResources: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ quote .root.Release.Namespace }}}}}
  paramRef:
    selector:
      matchLabels: {{ include "pontoon.selector" .root }}
    parameterNotFoundAction: Allow
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {{- toYaml $metadata | nindent 2 }}
{{- end }}

{{/* The kept policies and bindings to delete, as a JSON list. A release that never had any may lack the permission to look. */}}
{{- define "pontoon.unwantedPolicies" -}}
{{- /* Helm prints the name of this block if the lookup is forbidden. */}}
{{- block "the admission policies need cluster-wide permissions: get them, or install with admissionPolicy.enabled=false" . }}
{{- $found := list }}
{{- if or .Values.admissionPolicy.enabled (include "pontoon.live" . | fromJson).record.policy }}
{{- range $suffix := ternary (list "-reinstall") (list "-reinstall" "-rollout" "-scale-in") .Values.admissionPolicy.enabled }}
{{- range list "ValidatingAdmissionPolicy" "ValidatingAdmissionPolicyBinding" }}
{{- $found = append $found (lookup "admissionregistration.k8s.io/v1" . "" (print (include "pontoon.globalName" $) $suffix)) }}
{{- end }}
{{- end }}
{{- end }}
{{- compact $found | toJson }}
{{- end }}
{{- end }}
