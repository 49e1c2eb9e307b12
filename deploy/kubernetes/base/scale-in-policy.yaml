# Generated from deploy/helm/pontoon. Do not edit: run `make manifests`.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
  name: pontoon-scale-in
# No StatefulSet shrinks, is deleted or is created in a way that leaves a member without its pod. The nodes list the members
# on two Services. That of the peers guards a running cluster, and an uninstall deletes it first. The other guards a reinstall.
spec:
  paramKind: {apiVersion: v1, kind: Service}
  matchConstraints:
    resourceRules:
    - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets, statefulsets/scale], operations: [CREATE, UPDATE, DELETE]}
  matchConditions:
  - name: guarded
    expression: "'pontoon-members' in params.metadata.labels && params.metadata.name == 'pontoon' + (oldObject == null ? '-members' : '-peers')"
  - name: not-orphaning
    expression: dyn(request).?options.propagationPolicy.orValue('') != 'Orphan'
  variables:
  - name: members
    expression: >-
      params.metadata.labels[?'pontoon-members'].orValue('') != 'published' ? [] :
      params.metadata.?annotations[?'pontoon-members'].orValue('').split(',').filter(m, m.matches('-[0-9]+$'))
  - name: before
    expression: "oldObject == null ? 0 : int(oldObject.spec.?replicas.orValue(0))"
  - name: after
    expression: "object == null ? 0 : int(object.spec.?replicas.orValue(0))"
  - name: pools
    expression: object.metadata.?annotations[?'pontoon-pools'].orValue('').split(',')
  - name: lost
    expression: >-
      oldObject == null && !(request.name in variables.pools) ? [] : variables.members.filter(m,
      m.substring(0, m.lastIndexOf('-')) != request.name ? oldObject == null && !(m.substring(0, m.lastIndexOf('-')) in variables.pools) :
      [int(m.substring(m.lastIndexOf('-') + 1))].all(i, i >= variables.after && (oldObject == null || i < variables.before)))
  # The namespace is being deleted, or the only StatefulSet is scaled to 0.
  - name: fullStop
    expression: >-
      has(namespaceObject.metadata.deletionTimestamp) ||
      request.operation == 'UPDATE' && variables.after == 0 && size(variables.lost) == size(variables.members)
  validations:
  - expression: size(variables.lost) == 0 || variables.fullStop
    reason: Forbidden
    messageExpression: >-
      'Pontoon pods that hold replicas would be lost: ' + variables.lost.join(' ') + '. Keep them in the values, or ' + (oldObject == null ?
      'if their volumes are gone' : 'run: pontoon node decommission ' + variables.lost.join(' ') +
      ' --yes (with --lost if they have failed permanently), and retry. To remove the whole cluster') +
      ', first run: kubectl -n ' + request.namespace + ' delete service ' + params.metadata.name
  # Without a list, every pod counts. A Scale has only the selector by which to recognize its StatefulSet.
  - expression: >-
      size(variables.members) > 0 || variables.after >= variables.before || variables.fullStop ||
      (request.kind.kind == 'Scale' ? !('app.kubernetes.io/name=pontoon' in dyn(oldObject).status.selector.split(',')) :
      oldObject.spec.?serviceName.orValue('') != params.metadata.name) ||
      params.metadata.?annotations[?('shrink.' + request.name)].orValue('') == string(variables.before) + '-to-' + string(variables.after)
    reason: Forbidden
    messageExpression: >-
      'Pontoon has not published which pods hold replicas. Decommission the nodes that leave, unless they never joined, and retry after: ' +
      'kubectl -n ' + request.namespace + ' annotate --overwrite service pontoon-peers shrink.' + request.name + '=' +
      string(variables.before) + '-to-' + string(variables.after)
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
  name: pontoon-scale-in
spec:
  policyName: pontoon-scale-in
  validationActions: [Deny]
  paramRef:
    selector:
      matchLabels: {app.kubernetes.io/name: pontoon}
    parameterNotFoundAction: Allow
