{{- /* Has Helm delete an object, by replacing it with a hook. That needs no pod. It takes a list of the events and the object. */}}
{{- define "pontoon.delete" }}
{{- $object := index . 1 }}
{{- $hook := dict "helm.sh/hook" (first .) "helm.sh/hook-weight" "1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
---
{{ set (pick $object "apiVersion" "kind" "spec") "metadata" (set (pick $object.metadata "name" "namespace") "annotations" $hook) | toYaml }}
{{- end }}
{{- $name := include "pontoon.fullname" . }}
{{- $live := include "pontoon.live" . | fromJson }}

{{- /* Lets helm uninstall pass the scale-in policy. */}}
{{- if and $live.visible .Values.admissionPolicy.enabled }}
{{- $metadata := dict "name" (print $name "-peers") "namespace" .Release.Namespace }}
{{- include "pontoon.delete" (list "pre-delete" (dict "apiVersion" "v1" "kind" "Service" "metadata" $metadata "spec" (dict "clusterIP" "None"))) }}
{{- end }}

{{- /* Helm forgets the pools of a failed upgrade. A pool without members is replaced if its zone changes, which is immutable. */}}
{{- range $setName, $set := $live.sets }}
{{- $wanted := get (include "pontoon.sets" $ | fromJson) $setName }}
{{- $_ := set .spec "replicas" 0 }}
{{- if not $wanted }}
{{- /* Its unready pods would block a rollout for which Helm waits. Without a list, the policy first needs pontoon.shrinks. */}}
{{- include "pontoon.delete" (list (ternary "post-upgrade" "pre-upgrade" (empty $live.listed)) $set) }}
{{- else if ne (get .spec.selector.matchLabels "pontoon-zone") (get $wanted "zone") }}
{{- include "pontoon.delete" (list "pre-upgrade" $set) }}
{{- end }}
{{- end }}

{{- /* A failed upgrade or rollback to 0.5.0 can leave its budget behind, and a pod with two cannot be evicted. */}}
{{- with lookup "policy/v1" "PodDisruptionBudget" .Release.Namespace (print $name "-members") }}
{{- include "pontoon.delete" (list "post-upgrade" .) }}
{{- end }}

{{- /* Helm does not delete kept objects: those that only 0.4.0 has, and disabled policies. */}}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (print $name "-nodes") }}
{{- if (.data).scheme }}{{ include "pontoon.delete" (list "pre-install,pre-upgrade" .) }}{{ end }}
{{- end }}
{{- range include "pontoon.unwantedPolicies" . | fromJsonArray }}
{{- include "pontoon.delete" (list (ternary "pre-upgrade" "post-install,post-upgrade,post-rollback" $.Values.admissionPolicy.enabled) .) }}
{{- end }}
