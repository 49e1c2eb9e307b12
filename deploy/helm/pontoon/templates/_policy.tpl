{{/*
A binding, and the head of its ValidatingAdmissionPolicy. Kubernetes evaluates the policy once for each of the cluster's
objects of its paramKind, and all must pass. It takes a dict with root, name (a suffix), and optionally annotations and
another selector.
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
      matchLabels: {{ .selector | default (include "pontoon.selector" .root) }}
    parameterNotFoundAction: Allow
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {{- toYaml $metadata | nindent 2 }}
{{- end }}

{{/*
The same for a policy that helm uninstall keeps: apart from pods, kube-apiserver 1.34 stops watching a kind for good once
no policy has it as parameters. That also keeps an upgrade from deleting the policy, unless it is replaced by a hook.
*/}}
{{- define "pontoon.keptPolicy" -}}
{{- $annotations := dict "helm.sh/resource-policy" "keep" }}
{{- if not .root.Values.admissionPolicy.enabled }}
{{- $annotations = dict "helm.sh/hook" "post-install,post-upgrade,post-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- end }}
{{- include "pontoon.policy" (set . "annotations" $annotations) }}
{{- end }}

{{/* CEL: whether the given pod is ready, and not being deleted. */}}
{{- define "pontoon.isServing" -}}
!has({{ . }}.metadata.deletionTimestamp) && {{ . }}.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
{{- end }}

{{/* CEL: whether the request comes from the StatefulSet controller. */}}
{{- define "pontoon.byController" -}}
request.userInfo.username in ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
{{- end }}

{{/* Not empty if an earlier revision has left the rollout policy. Other releases may lack the permission to look. */}}
{{- define "pontoon.policyRemains" -}}
{{- if (include "pontoon.live" . | fromJson).record.policy }}
{{- if lookup "admissionregistration.k8s.io/v1" "ValidatingAdmissionPolicyBinding" "" (print (include "pontoon.globalName" .) "-rollout") }}true{{ end }}
{{- end }}
{{- end }}
