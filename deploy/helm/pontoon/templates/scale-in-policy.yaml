{{- if .Values.admissionPolicy.enabled }}
{{ include "pontoon.policy" (dict "root" . "name" "scale-in") }}
# Rejects a scale-in until its nodes are decommissioned. Protecting their pods afterwards would not be enough: nothing
# recreates a surplus pod, and the disruption budget counts it as spare.
spec:
  paramKind: {apiVersion: v1, kind: Pod}
  matchConstraints:
    resourceRules:
    - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets, statefulsets/scale], operations: [UPDATE]}
    - {apiGroups: [""], apiVersions: [v1], resources: [configmaps], resourceNames: [{{ include "pontoon.fullname" . }}-nodes], operations: [UPDATE]}
    - {apiGroups: [policy], apiVersions: [v1], resources: [poddisruptionbudgets], resourceNames: [{{ include "pontoon.fullname" . }}], operations: [UPDATE]}
  matchConditions:
  - name: node
    expression: params.spec.?subdomain.orValue('').contains('-peers')
  - name: not-a-relative-budget
    expression: request.kind.kind != 'PodDisruptionBudget' || has(dyn(object).spec.minAvailable)
  {{- if eq (include "pontoon.sets" . | fromJson | len) 1 }}
  - name: not-a-full-stop
    expression: request.resource.resource != 'statefulsets' || dyn(object).spec.?replicas.orValue(0) > 0
  {{- end }}
  variables:
  - name: set
    expression: params.metadata.name.substring(0, params.metadata.name.lastIndexOf('-'))
  - name: ordinal
    expression: int(params.metadata.name.substring(params.metadata.name.lastIndexOf('-') + 1))
  # The size of the pod's set before and after the request.
  - name: sizes
    expression: >-
      [dyn(oldObject), dyn(object)].map(o,
      request.kind.kind == 'ConfigMap' ? int(o.?data[?('replicas.' + variables.set)].orValue('0')) :
      request.kind.kind == 'PodDisruptionBudget' ? int(o.metadata.?annotations[?('replicas.' + variables.set)].orValue('0')) :
      request.name == variables.set ? int(o.spec.?replicas.orValue(0)) : 0)
  # A decommissioned node exits once with 4. One of 0.3.0 only stops being ready while it runs, as does one that hangs.
  - name: exits
    expression: params.spec.containers.exists(c, c.?env.orValue([]).exists(e, e.name == 'PONTOON_REMOVED_FILE'))
  - name: standingBy
    expression: >-
      params.status.phase == 'Running' && !has(params.metadata.deletionTimestamp) &&
      params.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'False' &&
      params.status.?containerStatuses.orValue([]).all(s, s.name != 'pontoon' || (variables.exits ?
      s.?state.terminated.exitCode.orValue(0) == 4 || s.?lastState.terminated.exitCode.orValue(0) == 4 :
      !s.ready && has(s.state.running) && s.state.running.startedAt < c.lastTransitionTime)))
  # An operator says so, or Helm has found that the pod never had a volume.
  - name: empty
    expression: >-
      params.metadata.labels[?'pontoon-decommissioned'].orValue('') == 'true' || params.status.phase == 'Pending' &&
      params.metadata.name in object.metadata.?annotations[?'pontoon-unused-pods'].orValue('').split(',')
  validations:
  - expression: variables.ordinal < variables.sizes[1] || variables.ordinal >= variables.sizes[0] || variables.standingBy || variables.empty
    reason: Forbidden
    messageExpression: >-
      'the Pontoon node ' + params.metadata.name + ' is still in the cluster; run pontoon node decommission for all nodes that leave, ' +
      'and retry. If it was removed with --lost or never joined, label its pod pontoon-decommissioned=true'
  {{- if include "pontoon.fixedBudget" . }}
  - expression: request.kind.kind != 'Scale' || variables.sizes[1] <= variables.sizes[0]
    reason: Forbidden
    message: the disruption budget would count the new Pontoon pods as spare; change replicaCount in the chart's values instead
  {{- end }}
  # Without quorum, every node of 0.3.0 looks decommissioned.
  - expression: variables.ordinal > 0 || variables.sizes[1] == 0 || variables.sizes[1] >= variables.sizes[0] || !variables.standingBy
    reason: Forbidden
    messageExpression: "'cannot scale in while ' + params.metadata.name + ' is not ready; see pontoon cluster status'"
{{- end }}
