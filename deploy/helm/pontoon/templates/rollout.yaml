{{- $serving := "!has(%[1]s.metadata.deletionTimestamp) && %[1]s.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')" }}
{{- $byController := "request.userInfo.username in ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']" }}
{{- $denied := "another Pontoon pod is not ready, so restarting this one could lose quorum; repair or delete that pod first, or lower replicaCount if it never started" }}
{{- if .Values.admissionPolicy.enabled }}
{{- /* helm uninstall keeps it: kube-apiserver 1.34 permanently stops watching most kinds once no policy has them as parameters. */}}
{{ include "pontoon.policy" (dict "root" . "name" "rollout" "annotations" (dict "helm.sh/resource-policy" "keep")) }}
# Makes a rollout wait while any pod is down. The StatefulSet controller waits only for the pods that it has already
# updated, and ignores disruption budgets. It retries a deletion that this policy denies, so it continues by itself.
spec:
  paramKind: {apiVersion: apps/v1, kind: StatefulSet}
  {{- block "pontoon.podDeletions" (list . $serving) }}
  matchConstraints:
    objectSelector:
      matchLabels: {{ include "pontoon.selector" (first .) }}
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}
  matchConditions:
  - name: serving
    expression: {{ printf (last .) "oldObject" | quote }}
  {{- end }}
  - name: not-stopping
    expression: params.spec.replicas > 0 && !has(params.metadata.deletionTimestamp)
  variables:
  - name: controller
    expression: {{ quote $byController }}
  # The apiserver's copy of the StatefulSet is from the moment at which this policy was last removed.
  - name: stale
    expression: >-
      params.metadata.?annotations[?'pontoon-admission-policy'].orValue('') == 'disabled' ||
      oldObject.metadata.?ownerReferences.orValue([]).exists(o, o.name == params.metadata.name && o.uid != params.metadata.uid)
  - name: own
    expression: >-
      oldObject.metadata.?ownerReferences.orValue([]).exists(o, o.uid == params.metadata.uid) &&
      !variables.stale && !has(namespaceObject.metadata.deletionTimestamp)
  - name: observed
    expression: params.status.?observedGeneration.orValue(0) == params.metadata.generation
  - name: outdated
    expression: params.status.?updateRevision.orValue('') != oldObject.metadata.labels[?'controller-revision-hash'].orValue('')
  - name: allReady
    expression: "[params.spec.replicas, params.status.replicas].all(n, params.status.?readyReplicas.orValue(0) >= n)"
  validations:
  # The set was scaled in without a list of members.
  - expression: "!variables.own || int(oldObject.metadata.name.substring(params.metadata.name.size() + 1)) < params.spec.replicas"
    reason: Forbidden
    message: this Pontoon node is still in the cluster; run pontoon node decommission for it, or scale up again
  # Outside a rollout, an operator may delete any pod.
  - expression: "variables.allReady || variables.stale || !variables.controller && (!variables.own || variables.observed && !variables.outdated)"
    reason: Forbidden
    message: {{ $denied }}
  {{- if gt (include "pontoon.sets" . | fromJson | len) 1 }}
  - expression: "!variables.controller || !variables.stale"
    reason: Forbidden
    message: kube-apiserver has outdated StatefulSets because this policy was once removed; restart it, or delete the pods one at a time
  # Each pool has its own rollout, and all could find the cluster healthy at the same moment. So a pool first shows its
  # rollout in its status, and then waits for the pools whose names come before its own.
  - expression: >-
      !variables.controller || variables.observed && (variables.own ? variables.outdated :
      params.status.?updatedReplicas.orValue(0) >= params.spec.replicas ||
      oldObject.metadata.?ownerReferences.orValue([]).exists(o, o.name < params.metadata.name))
    reason: Forbidden
    messageExpression: "'Pontoon pools restart one at a time; waiting for the pods of ' + params.metadata.name"
  {{- end }}
---
{{ include "pontoon.policy" (dict "root" . "name" "restart") }}
# The status of a StatefulSet counts missing pods, but takes one that has just been evicted for ready. So a rollout
# also looks at the pods themselves.
spec:
  paramKind: {apiVersion: v1, kind: Pod}
  {{- include "pontoon.podDeletions" (list . $serving) }}
  - name: controller
    expression: {{ quote $byController }}
  - name: nodes
    expression: "[oldObject, params].all(p, p.spec.?subdomain.orValue('').contains('-peers'))"
  validations:
  - expression: {{ printf $serving "params" | quote }}
    reason: Forbidden
    message: {{ $denied }}
{{- end }}
