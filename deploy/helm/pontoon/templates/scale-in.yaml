{{- /*
Decommissions the nodes that a lower replicaCount removes. Helm changes the StatefulSet only if this succeeds.
status.replicas includes pods that the admission policy has kept after a rollback or kubectl scale.
*/}}
{{- $nodes := list }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- range untilStep (int $.Values.replicaCount) (max .spec.replicas .status.replicas | int) 1 }}
{{- $pod := printf "%s-%d" $.Release.Name . }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s" $pod) }}
{{- /* A pod that never got a volume, for lack of machines for example, has not joined. */}}
{{- if ne (dig "status" "phase" "Pending" $claim) "Pending" }}
{{- $nodes = append $nodes $pod }}
{{- end }}
{{- end }}
{{- end }}
{{- if $nodes }}
{{- $args := concat (list "node" "decommission" "--yes") $nodes }}
{{ include "pontoon.job" (dict "root" . "name" "scale-in" "hook" "pre-upgrade" "args" $args "retries" 2) }}
{{- end }}
