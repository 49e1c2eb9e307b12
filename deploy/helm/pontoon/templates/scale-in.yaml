{{- /* Decommissions the nodes that the values remove. Helm changes the StatefulSets only if this succeeds. */}}
{{- $live := include "pontoon.live" . | fromJson }}
{{- $wanted := include "pontoon.pods" . | fromJsonArray }}
{{- $staying := list }}
{{- $leaving := list }}
{{- range $live.pods }}
{{- if and (has . $live.members) (has . $wanted) }}{{ $staying = append $staying . }}
{{- else if has . $live.members }}{{ $leaving = append $leaving . }}{{ end }}
{{- end }}
{{- if $leaving }}
{{- if lt (len $staying) 3 }}
{{- fail "invalid replicaCount: fewer than 3 of the current nodes would stay; add new nodes in one upgrade, and remove the old ones in the next" }}
{{- end }}
{{- /* Helm 4 would meet a conflict over spec.replicas only after the job has removed the nodes. */}}
{{- range $name, $set := $live.sets }}
{{- $resized := ne (include "pontoon.sets" $ | fromJson | dig $name "replicaCount" .spec.replicas) .spec.replicas }}
{{- $serverSide := toJson .metadata.managedFields | contains `"manager":"helm","operation":"Apply"` }}
{{- range $i, $owner := .metadata.managedFields }}
{{- if and $resized $serverSide (ne .manager "helm") (hasKey (dig "fieldsV1" "f:spec" dict .) "f:replicas") }}
{{- $patch := printf `[{"op":"remove","path":"/metadata/managedFields/%d/fieldsV1/f:spec/f:replicas"}]` $i }}
{{- fail (printf "%s has scaled %s, so Helm cannot; upgrade again after: kubectl -n %s patch statefulset %[2]s --type=json -p '%[4]s'" .manager $name $.Release.Namespace $patch) }}
{{- end }}
{{- end }}
{{- end }}
{{- $args := concat (list "node" "decommission" "--yes") $leaving }}
{{- if and (or .Values.admissionPolicy.enabled $live.record.policy) (not (include "pontoon.oldImage" .)) }}
{{- /* A pod is listed until it is unready: 5 s each for the node to notice, the probe's period, its timeout, and the report. */}}
{{- $args = append $args "--linger=20s" }}
{{- end }}
{{ include "pontoon.job" (dict "root" . "name" "scale-in" "hook" "pre-upgrade" "args" $args "pods" $staying "retries" 2) }}
{{- end }}
