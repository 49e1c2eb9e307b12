{{- if .Values.admissionPolicy.enabled }}
{{- $name := include "pontoon.fullname" . }}
{{ include "pontoon.policy" (dict "root" . "name" "scale-in" "annotations" (dict "helm.sh/resource-policy" "keep")) }}
# No StatefulSet shrinks, is deleted or is created in a way that leaves a member without its pod. The nodes list the members
# on two Services. That of the peers guards a running cluster, and an uninstall deletes it first. The other guards a reinstall.
spec:
  paramKind: {apiVersion: v1, kind: Service}
  matchConstraints:
    resourceRules:
    - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets, statefulsets/scale], operations: [CREATE, UPDATE, DELETE]}
    - {apiGroups: [policy], apiVersions: [v1], resources: [poddisruptionbudgets], resourceNames: [{{ $name }}], operations: [CREATE]}
  matchConditions:
  - name: guarded
    expression: "'pontoon-members' in params.metadata.labels && params.metadata.name == '{{ $name }}' + (oldObject == null ? '-members' : '-peers')"
  - name: not-orphaning
    expression: dyn(request).?options.propagationPolicy.orValue('') != 'Orphan'
  variables:
  - name: members
    expression: >- {{- include "pontoon.members" . | nindent 6 }}
  - name: set
    expression: "oldObject == null ? request.name : oldObject.metadata.name"
  - name: before
    expression: "oldObject == null ? 0 : int(dyn(oldObject).spec.?replicas.orValue(0))"
  - name: after
    expression: "object == null ? 0 : int(dyn(object).spec.?replicas.orValue(0))"
  - name: pools
    expression: object.metadata.?annotations[?'pontoon-pools'].orValue('').split(',')
  - name: lost
    expression: >-
      oldObject == null && !(variables.set in variables.pools) ? [] : variables.members.filter(m,
      m.substring(0, m.lastIndexOf('-')) != variables.set ? oldObject == null && !(m.substring(0, m.lastIndexOf('-')) in variables.pools) :
      [int(m.substring(m.lastIndexOf('-') + 1))].all(i, i >= variables.after && (i < variables.before || variables.before == 0 && variables.after > 0)))
  # The namespace is being deleted, or the only StatefulSet is scaled to 0.
  - name: fullStop
    expression: >-
      has(namespaceObject.metadata.deletionTimestamp)
      {{- if eq (include "pontoon.sets" . | fromJson | len) 1 }} ||
      request.operation == 'UPDATE' && variables.after == 0 && size(variables.lost) == size(variables.members)
      {{- end }}
  validations:
  - expression: size(variables.lost) == 0 || variables.fullStop
    reason: Forbidden
    messageExpression: >-
      'Pontoon pods that hold replicas would be lost: ' + variables.lost.join(' ') + '. Keep them in the values, or ' + (oldObject == null ?
      'if their volumes are gone' : 'run: pontoon node decommission ' + variables.lost.join(' ') +
      ' --yes (with --lost if they have failed permanently), and retry. A lost node counts until it is replaced, so add one if needed. ' +
      'To remove the whole cluster') + ', first run: kubectl -n ' + request.namespace + ' delete service ' + params.metadata.name
  # A rollback to 0.4.0 replaces this policy before it deletes pools. But it first creates a budget that has its counts.
  - expression: >-
      request.kind.kind != 'PodDisruptionBudget' || !object.metadata.?annotations.orValue({}).exists(a, a.startsWith('replicas.')) ||
      variables.members.all(m, int(m.substring(m.lastIndexOf('-') + 1)) <
      int(object.metadata.annotations[?('replicas.' + m.substring(0, m.lastIndexOf('-')))].orValue('0')))
    reason: Forbidden
    message: this revision lacks Pontoon pods that hold replicas; first upgrade with the current chart to its replicaCount and pools
  # Without a list, every pod counts. A Scale has only the selector by which to recognize its StatefulSet.
  - expression: >-
      size(variables.members) > 0 || variables.after >= variables.before || variables.fullStop ||
      (request.kind.kind == 'Scale' ? !('app.kubernetes.io/name={{ $name }}' in dyn(oldObject).status.selector.split(',')) :
      dyn(oldObject).spec.?serviceName.orValue('') != params.metadata.name) ||
      params.metadata.?annotations[?('shrink.' + variables.set)].orValue('') == string(variables.before) + '-to-' + string(variables.after)
    reason: Forbidden
    messageExpression: >-
      'Pontoon has not published which pods hold replicas. Decommission the nodes that leave, unless they never joined, and retry after: ' +
      'kubectl -n ' + request.namespace + ' annotate --overwrite service {{ $name }}-peers shrink.' + variables.set + '=' +
      string(variables.before) + '-to-' + string(variables.after)
{{- end }}
