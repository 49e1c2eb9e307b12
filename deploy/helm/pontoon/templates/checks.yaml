{{- /* Rejects values that cannot work, or would harm the existing cluster, before Helm changes anything. */}}
{{- $name := include "pontoon.fullname" . }}
{{- $sets := include "pontoon.sets" . | fromJson }}
{{- $pods := include "pontoon.pods" . | fromJsonArray }}
{{- $live := include "pontoon.live" . | fromJson }}

{{- if lt (len $pods) 3 }}
{{- fail (printf "invalid replicaCount: expected at least 3 nodes in all pools together, got %d" (len $pods)) }}
{{- end }}

{{- /* The placeholders of values-production.yaml. The schema rejects those for backups. */}}
{{- range $sets }}
{{- range $key, $value := dict "size.storageClass" .size.storageClass "config.audit-reads" (get (.config | default dict) "audit-reads") }}
{{- if eq (toString $value) "REQUIRED" }}{{ fail (printf "set %s, as values-production.yaml describes" $key) }}{{ end }}
{{- end }}
{{- end }}

{{- if and .Values.auth.enabled (not .Values.auth.rootPasswordSecret) }}
{{- fail "auth.enabled needs root's password: set auth.rootPasswordSecret" }}
{{- end }}
{{- /* Earlier releases would start without authentication, and cannot trust two CAs. */}}
{{- if and (regexMatch "^v?0[.][0-9][.]" (toString .Values.image.tag)) (or .Values.auth.enabled (include "pontoon.trustsBothCAs" .)) }}
{{- fail "auth.enabled and a change of tls.peerCA need Pontoon 0.10.0 or later: change image.tag first" }}
{{- end }}

{{- /* Under another name, Helm would replace the cluster with an empty one. */}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $old := dig "serviceName" "" .spec | trimSuffix "-peers" }}
{{- if and (ne $old $name) (eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name) (eq (first .spec.template.spec.containers).name "pontoon") }}
{{- if eq (include "pontoon.record" (list $ $old) | fromJson | dig "chart" $.Chart.Name) $.Chart.Name }}
{{- fail (printf "cannot rename the cluster to %s, because its volumes have the old name: set fullnameOverride=%s" $name $old) }}
{{- end }}
{{- end }}
{{- end }}

{{- if and $live.stale (include "pontoon.published" .) }}
{{- fail (printf "the list of members may be stale, because publishing was disabled; retry after: kubectl -n %s annotate services -l app.kubernetes.io/name=%s pontoon-members-" .Release.Namespace $name) }}
{{- end }}

{{- /* A pod that restarts with the other scheme cannot reach its peers. */}}
{{- $scheme := and $live.claims $live.record.scheme }}
{{- range $live.sets }}
{{- range (first .spec.template.spec.containers).env }}
{{- if eq .name "SCHEME" }}{{ $scheme = .value }}{{ end }}
{{- end }}
{{- end }}
{{- if and $scheme (ne $scheme (include "pontoon.scheme" .)) }}
{{- fail (printf "cannot change tls.enabled: the cluster uses %s; restore a backup into a new release with restore.location instead" $scheme) }}
{{- end }}

{{- /* Nodes accept each other's certificates only if they are at most one step apart. */}}
{{- if .Values.tls.enabled }}
{{- $steps := dict "shared" 0 "prepare" 1 "switch" 2 "separate" 3 }}
{{- $wanted := include "pontoon.peerCA" . }}
{{- $existing := list }}
{{- range $live.sets }}{{ $existing = append $existing .spec.template }}{{ end }}
{{- range $live.pods }}{{ $existing = append $existing (lookup "v1" "Pod" $.Release.Namespace .) }}{{ end }}
{{- range compact $existing }}
{{- $step := dig "metadata" "annotations" "pontoon-peer-ca" "shared" . }}
{{- $distance := sub (get $steps $wanted) (get $steps $step) }}
{{- if or (gt $distance 1) (lt $distance -1) }}
{{- fail (printf "cannot change tls.peerCA to %s while pods have %s: go through shared, prepare, switch and separate, and wait for each rollout" $wanted $step) }}
{{- end }}
{{- end }}
{{- end }}

{{- range $setName, $set := $sets }}
{{- if gt (len $setName) 52 }}
{{- fail (printf "invalid name %s: expected at most 52 characters; shorten the pool's name, or set fullnameOverride" $setName) }}
{{- end }}
{{- with get $live.sets $setName }}
{{- $hasMembers := toJson $live.members | regexMatch (printf `"%s-[0-9]+"` $setName) }}
{{- if and $hasMembers (ne (get .spec.selector.matchLabels "pontoon-zone") (get $set "zone")) }}
{{- fail (printf "cannot change pools.%s.zone, because volumes cannot move: add another pool, then remove this one" $set.pool) }}
{{- end }}
{{- $claim := (first .spec.volumeClaimTemplates).spec }}
{{- if ne (get $claim "storageClassName") (get $set.size "storageClass") }}
{{- $remedy := ternary "add a pool with the new class, then scale this one to 0" "delete that StatefulSet and its claims first" $hasMembers }}
{{- fail (printf "cannot change size.storageClass of %s: %s" $setName $remedy) }}
{{- end }}
{{- if ne (include "pontoon.megabytes" $claim.resources.requests.storage) (include "pontoon.megabytes" $set.size.disk) }}
{{- fail (printf "cannot change size.disk of %s: resize its claims, run kubectl delete statefulset %[1]s --cascade=orphan, and upgrade again" $setName) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Every volume that may have replicas needs a pod that can reach it. */}}
{{- $abandoned := list }}
{{- range $pod, $claim := $live.claims }}
{{- $running := get $live.sets .set | default dict }}
{{- if has $pod $pods }}
{{- $zones := (get $sets .set).zones }}
{{- $unchanged := and (has $pod $live.pods) (contains (toJson $zones) (dig "spec" "template" "spec" "affinity" dict $running | toJson)) }}
{{- $volumeZones := include "pontoon.volumeZones" (dict "root" $ "volume" (and $zones (not $unchanged) .volume)) | fromJsonArray }}
{{- $reachable := empty $volumeZones }}
{{- range $zones }}{{ $reachable = or $reachable (has . $volumeZones) }}{{ end }}
{{- if not $reachable }}
{{- fail (printf "%s could not reach its volume in zone %s: allow that zone, or delete the claim data-%[1]s if its node was decommissioned" $pod (join ", " $volumeZones)) }}
{{- end }}
{{- else if and (has $pod $live.members) (not (dig "spec" "replicas" 0 $running)) (or $live.listed (not $live.pods)) }}
{{- $abandoned = append $abandoned (print "data-" $pod) }}
{{- end }}
{{- end }}
{{- with $abandoned }}
{{- fail (printf "the claims %s would have no pod, but may hold replicas: use the previous replicaCount and pools and scale in afterwards, or delete the claims whose nodes were decommissioned" (join ", " .)) }}
{{- end }}

{{- /* A decommissioned node has exited with 4, and rejoins only in a new pod. A new image or setting gives it one. */}}
{{- $removed := list }}
{{- range $name, $claim := $live.claims }}
{{- $pod := and (has $name $pods) (has $name $live.pods) (lookup "v1" "Pod" $.Release.Namespace $name) | default dict }}
{{- if toJson ($pod.status).containerStatuses | contains `"exitCode":4,` }}
{{- $same := contains (include "pontoon.containerSettings" $ | fromYaml).image (toJson $pod.spec) }}
{{- range include "pontoon.env" (dict "root" $ "set" (get $sets .set)) | fromYamlArray }}
{{- $same = and $same (or (not .value) (contains (toJson .) (toJson $pod.spec))) }}
{{- end }}
{{- if $same }}{{ $removed = append $removed $name }}{{ end }}
{{- end }}
{{- end }}
{{- with join " " $removed }}
{{- fail (printf "decommissioned pods would stay unready: %s; remove them from the values, or upgrade again after: kubectl -n %s delete pod %[1]s" . $.Release.Namespace) }}
{{- end }}

{{- $first := slice $pods 0 3 }}
{{- if and $live.claims (not $live.pods) (not (pick $live.claims (index $first 0) (index $first 1) (index $first 2))) }}
{{- fail (printf "%s have no volumes and would start an empty cluster, but %s still have theirs: use the previous pools, or delete those claims" (join ", " $first) (keys $live.claims | sortAlpha | join ", ")) }}
{{- end }}

{{- range $key := list "backup" "restore" }}
{{- if and (get $.Values $key | default dict | dig "location" "" | hasPrefix "/") (not $.Values.backup.volumeClaim) }}
{{- fail (printf "%s.location is a directory: set backup.volumeClaim to a ReadWriteMany claim, or use s3://BUCKET/PREFIX" $key) }}
{{- end }}
{{- end }}

{{- $ready := 0 }}
{{- range $live.sets }}{{ $ready = add $ready .status.readyReplicas }}{{ end }}
{{- if and $live.sets (not $ready) $live.record.restore (not (.Values.restore).location) }}
{{- fail "cannot clear restore.location while no pod is ready, because the cluster could start empty: see the pods' logs" }}
{{- end }}

{{- with and (.Values.restore).location .Values.restore }}
{{- if eq (regexReplaceAll "/*([?].*)?$" .location "") (regexReplaceAll "/*([?].*)?$" $.Values.backup.location "") }}
{{- fail "the restored cluster starts a new history: set backup.location to another location than restore.location" }}
{{- end }}
{{- if and (gt (len $pods) 3) (not .replicas) }}
{{- fail "set restore.replicas to the replication factor of the restored cluster, usually 3" }}
{{- end }}
{{- if and $live.claims (ne (include "pontoon.restorePoint" $) (get $live.record "restore")) }}
{{- fail "cannot restore onto existing volumes, because nodes with data ignore the backup: use a new release, or uninstall this one and delete its claims" }}
{{- end }}
{{- end }}
