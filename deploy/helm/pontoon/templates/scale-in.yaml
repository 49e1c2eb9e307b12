{{- /* Decommissions the nodes that the values remove. Helm changes the StatefulSets only if this succeeds. */}}
{{- $live := include "pontoon.live" . | fromJson }}
{{- if $live.leaving }}
{{- $staying := list }}
{{- range include "pontoon.pods" . | fromJsonArray }}
{{- if has . $live.pods }}{{ $staying = append $staying . }}{{ end }}
{{- end }}
{{- if lt (len $staying) 3 }}
{{- fail "invalid replicaCount: fewer than 3 of the current nodes would stay; add new nodes in one upgrade, and remove the old ones in the next" }}
{{- end }}
{{- $args := concat (list "node" "decommission" "--yes") $live.leaving }}
{{- if and (or .Values.admissionPolicy.enabled $live.record.policy) (not (include "pontoon.oldImage" .)) }}
{{- /* The policy needs to see the pods unready: 5 s each for the node to notice, the probe's period, its timeout, and the report. */}}
{{- $args = append $args "--linger=20s" }}
{{- end }}
{{ include "pontoon.job" (dict "root" . "name" "scale-in" "hook" "pre-upgrade" "args" $args "pods" $staying "retries" 2) }}
{{- end }}
