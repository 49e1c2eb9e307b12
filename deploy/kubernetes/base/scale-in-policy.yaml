# Generated from deploy/helm/pontoon. Do not edit: run `make generate`.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
  name: pontoon-scale-in
# No StatefulSet shrinks, is deleted or is created in a way that leaves a member without its pod. The nodes list the members
# on two Services. That of the peers guards a running cluster, and an uninstall deletes it first. The other guards a reinstall.
# A disruption budget with minAvailable counts all further pods as spare, so there must be none.
spec:
  paramKind: {apiVersion: v1, kind: Service}
  matchConstraints:
    resourceRules:
    - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets, statefulsets/scale], operations: [CREATE, UPDATE, DELETE]}
    - {apiGroups: [policy], apiVersions: [v1], resources: [poddisruptionbudgets], resourceNames: [pontoon], operations: [UPDATE]}
    - {apiGroups: [""], apiVersions: [v1], resources: [services], resourceNames: [pontoon-peers], operations: [UPDATE]}
  matchConditions:
  - name: guarded
    expression: "'pontoon-members' in params.metadata.labels && (params.metadata.name == 'pontoon-peers' || oldObject == null)"
  - name: not-orphaning
    expression: dyn(request).?options.propagationPolicy.orValue('') != 'Orphan'
  variables:
  - name: members
    expression: >-
      params.metadata.labels['pontoon-members'] != 'published' ? [] :
      params.metadata.?annotations[?'pontoon-members'].orValue('').split(',').filter(m, m.matches('-[0-9]+$'))
  - name: reinstall
    expression: params.metadata.name == 'pontoon-members'
  - name: annotations
    expression: "object == null ? dyn({}) : dyn(object).metadata.?annotations.orValue({})"
  - name: set
    expression: "oldObject == null ? request.name : oldObject.metadata.name"
  - name: before
    expression: "oldObject == null ? 0 : int(dyn(oldObject).spec.?replicas.orValue(0))"
  - name: after
    expression: "object == null ? 0 : int(dyn(object).spec.?replicas.orValue(0))"
  - name: pools
    expression: variables.annotations[?'pontoon-pools'].orValue('').split(',')
  # The object's annotations have counts that must cover all members. AlwaysAllow marks a rollback to 0.4.0, which replaces
  # this policy before it deletes pools.
  - name: counted
    expression: >-
      request.kind.kind == 'PodDisruptionBudget' ? variables.annotations.exists(a, a.startsWith('replicas.')) &&
      (has(dyn(object).spec.minAvailable) || dyn(object).spec.?unhealthyPodEvictionPolicy.orValue('') == 'AlwaysAllow') :
      variables.after > variables.before && variables.annotations[?'pontoon-counted'].orValue('') != '' &&
      dyn(object).spec.?serviceName.orValue('') == params.metadata.name
  - name: lost
    expression: >-
      variables.members.filter(m, [m.substring(0, m.lastIndexOf('-'))].all(set, [int(m.substring(size(set) + 1))].all(i,
      variables.counted && i >= int(variables.annotations[?('replicas.' + set)].orValue('0')) ||
      variables.counted && !(set in variables.annotations[?'pontoon-counted'].orValue(set).split(',')) ||
      (oldObject != null || variables.reinstall && variables.set in variables.pools) && (set != variables.set ? oldObject == null && !(set in variables.pools) :
      i >= variables.after && (i < variables.before || variables.before == 0 && variables.after > 0)))))
  # A Scale has only the selector by which to recognize its StatefulSet.
  - name: ours
    expression: >-
      request.kind.kind == 'Scale' ? 'app.kubernetes.io/name=pontoon' in dyn(oldObject).status.selector.split(',') :
      dyn(oldObject).spec.?serviceName.orValue('') == params.metadata.name
  # The StatefulSets that get smaller, each with its size before and after.
  - name: shrinks
    expression: >-
      request.kind.kind == 'PodDisruptionBudget' && variables.counted ? dyn(oldObject).metadata.?annotations.orValue({}).filter(a, a.startsWith('replicas.')).map(a,
      [a.substring(size('replicas.')), string(oldObject.metadata.annotations[a]), string(variables.annotations[?a].orValue('0'))]).filter(s, int(s[2]) < int(s[1])) :
      variables.after < variables.before && variables.ours ? [[string(variables.set), string(variables.before), string(variables.after)]] : []
  - name: unconfirmed
    expression: >-
      variables.shrinks.filter(s, [dyn(params.metadata.?annotations.orValue({})), dyn(variables.annotations)].all(a,
      a[?('shrink.' + s[0])].orValue('') != s[1] + '-to-' + s[2])).map(s, 'shrink.' + s[0] + '=' + s[1] + '-to-' + s[2])
  # The namespace is being deleted, or the only StatefulSet is scaled to 0.
  - name: fullStop
    expression: >-
      has(namespaceObject.metadata.deletionTimestamp) ||
      request.operation == 'UPDATE' && !variables.counted && variables.after == 0 && size(variables.lost) == size(variables.members)
  validations:
  - expression: size(variables.lost) == 0 || variables.fullStop
    reason: Forbidden
    messageExpression: >-
      'Pontoon pods that hold replicas would be lost: ' + variables.lost.join(' ') + '. Keep them in the values, or ' + (variables.reinstall ?
      'if their volumes are gone' : 'run: pontoon node decommission ' + variables.lost.join(' ') +
      ' --yes (with --lost if they have failed permanently), and retry. A lost node counts until it is replaced, so add one if needed. ' +
      'To remove the whole cluster') + ', first run: kubectl -n ' + request.namespace + ' delete service ' + params.metadata.name
  # Without a list, every pod counts.
  - expression: size(variables.members) > 0 || size(variables.unconfirmed) == 0 || variables.fullStop
    reason: Forbidden
    messageExpression: >-
      'Pontoon has not published which pods hold replicas. Decommission the nodes that leave, unless they never joined, and retry after: ' +
      'kubectl -n ' + request.namespace + ' annotate --overwrite service pontoon-peers ' + variables.unconfirmed.join(' ')
  - expression: >-
      request.kind.kind != 'Service' || variables.annotations[?'pontoon-members'].orValue('') == '' ||
      [oldObject, object].map(o, o.metadata.?labels[?'pontoon-members'].orValue('') == 'published') != [false, true]
    reason: Forbidden
    messageExpression: >-
      'the list of Pontoon members may be stale, because publishing was disabled; retry after: kubectl -n ' + request.namespace +
      ' annotate services -l app.kubernetes.io/name=pontoon pontoon-members-'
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
