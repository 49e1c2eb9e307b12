{{/*
The StatefulSets that the values ask for, as a JSON object by name. Each has a pool's values, completed with the top-level
ones. The top-level replicaCount is the pool without a name.
*/}}
{{- define "pontoon.sets" -}}
{{- $name := include "pontoon.fullname" . }}
{{- $sets := dict }}
{{- range $pool, $own := merge (dict "" (pick .Values "replicaCount")) (.Values.pools | default dict) }}
{{- if and $own (int $own.replicaCount) }}
{{- $set := mergeOverwrite (pick $.Values "size" "config" "tolerations" | deepCopy) $own }}
{{- $_ := set $set "nodeSelector" (dig "nodeSelector" $.Values.nodeSelector $own) }}
{{- $_ := set $set "pool" $pool }}
{{- $_ := set $set "zones" (list $own.zone | compact | default $.Values.zones.names) }}
{{- $_ := set $sets (list $name $pool | compact | join "-") $set }}
{{- end }}
{{- end }}
{{- toJson $sets }}
{{- end }}

{{/*
The names of all pods, as a JSON list. The first three bootstrap the cluster. The pools take turns, so that those are in
different zones, and are the last to be scaled in.
*/}}
{{- define "pontoon.pods" -}}
{{- $ordered := dict }}
{{- range $name, $set := include "pontoon.sets" . | fromJson }}
{{- range until (int $set.replicaCount) }}
{{- $_ := set $ordered (printf "%d %06d %s" (ternary 0 1 (empty $set.pool)) . $name) (printf "%s-%d" $name .) }}
{{- end }}
{{- end }}
{{- $pods := list }}
{{- range $ordered }}
{{- $pods = append $pods . }}
{{- end }}
{{- toJson $pods }}
{{- end }}

{{/*
Not empty if the disruption budget needs the number of pods. For maxUnavailable, Kubernetes finds the StatefulSets through
their pods, so it allows another eviction while the only pod of a pool is gone. The scale-in policy keeps the number right.
*/}}
{{- define "pontoon.fixedBudget" -}}
{{ range include "pontoon.sets" . | fromJson }}{{ if eq (int .replicaCount) 1 }}true{{ end }}{{ end }}
{{- end }}

{{/*
Annotations with the size of each StatefulSet, for that policy and its predecessor in 0.4.0. pontoon-counted names those that
a fixed budget counts, because a tool that takes over a release does not remove the annotations of the previous one.
*/}}
{{- define "pontoon.counts" -}}
{{- $counts := dict "pontoon-counted" (and (include "pontoon.fixedBudget" .) (include "pontoon.sets" . | fromJson | keys | sortAlpha | join ",")) }}
{{- range $name, $set := include "pontoon.sets" . | fromJson }}{{ $_ := set $counts (print "replicas." $name) (toString .replicaCount) }}{{ end }}
{{- toJson $counts }}
{{- end }}

{{/* The data of settings.yaml, as JSON. It takes a list of the chart's context and a full name. 0.4.0 has it in NAME-nodes. */}}
{{- define "pontoon.record" -}}
{{- $record := dict }}
{{- range list "-settings" "-nodes" }}
{{- $data := lookup "v1" "ConfigMap" (first $).Release.Namespace (print (last $) .) | dig "data" dict }}
{{- if and $data.chart $data.scheme }}{{ $record = $data }}{{ end }}
{{- end }}
{{- toJson $record }}
{{- end }}

{{/*
What Kubernetes has of this cluster, as JSON.
  visible  false under helm template, where everything else is empty
  record   the data of settings.yaml
  sets     the StatefulSets, by name
  pods     the names of their pods
  claims   the claims that have a volume, by pod: set and volume
  listed   the members, if the nodes have published them
  members  those, or else the pods with a volume
  stale    true if a list remains from before publishing was disabled
*/}}
{{- define "pontoon.live" -}}
{{- $name := include "pontoon.fullname" . }}
{{- $sets := dict }}
{{- $pods := list }}
{{- range $set := (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- if eq (dig "serviceName" "" .spec) (print $name "-peers") }}
{{- $_ := set $sets .metadata.name . }}
{{- /* status.replicas includes surplus pods that rollout.yaml has kept. */}}
{{- range until (max .spec.replicas .status.replicas | int) }}
{{- $pods = append $pods (printf "%s-%d" $set.metadata.name .) }}
{{- end }}
{{- end }}
{{- end }}

{{- $claims := dict }}
{{- $wanted := include "pontoon.sets" . | fromJson }}
{{- $list := lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" }}
{{- range $list.items }}
{{- $pod := trimPrefix "data-" .metadata.name }}
{{- $set := regexReplaceAll "-[0-9]+$" $pod "" }}
{{- /* Claims that were created by hand have no labels. */}}
{{- $ours := or (eq $set $name) (hasKey $sets $set) (hasKey $wanted $set) (eq (dig "labels" "app.kubernetes.io/name" "" .metadata) $name) }}
{{- if and $ours (regexMatch "^data-.+-[0-9]+$" .metadata.name) (ne .status.phase "Pending") }}
{{- $_ := set $claims $pod (dict "set" $set "volume" .spec.volumeName) }}
{{- end }}
{{- end }}

{{- $service := lookup "v1" "Service" .Release.Namespace (print $name "-peers") | default (lookup "v1" "Service" .Release.Namespace (print $name "-members")) }}
{{- $listed := dig "metadata" "annotations" "pontoon-members" "" $service | splitList "," | compact }}
{{- $stale := and $listed (ne (dig "metadata" "labels" "pontoon-members" "" $service) "published") }}
{{- if $stale }}{{ $listed = list }}{{ end }}
{{- dict "visible" (not (empty $list)) "record" (include "pontoon.record" (list . $name) | fromJson) "sets" $sets "pods" $pods
  "claims" $claims "stale" $stale "listed" $listed "members" ($listed | default (keys $claims)) | toJson }}
{{- end }}
