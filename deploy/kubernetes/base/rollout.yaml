# Generated from deploy/helm/pontoon. Do not edit: run `make generate`.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
  name: pontoon-rollout
# Makes a rollout wait while any pod is down. The StatefulSet controller waits only for the pods that it has already
# updated, and ignores disruption budgets. It retries a deletion that this policy denies, so it continues by itself.
spec:
  paramKind: {apiVersion: apps/v1, kind: StatefulSet}
  matchConstraints:
    objectSelector:
      matchLabels: {app.kubernetes.io/name: pontoon}
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}
  matchConditions:
  - name: serving
    expression: "!has(oldObject.metadata.deletionTimestamp) && oldObject.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')"
  - name: not-stopping
    expression: params.spec.replicas > 0 && !has(params.metadata.deletionTimestamp)
  variables:
  - name: controller
    expression: "request.userInfo.username in ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']"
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
    message: another Pontoon pod is not ready, so restarting this one could lose quorum; repair or delete that pod first, or lower replicaCount if it never started
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
  name: pontoon-restart
# The status of a StatefulSet counts missing pods, but takes one that has just been evicted for ready. So a rollout
# also looks at the pods themselves.
spec:
  paramKind: {apiVersion: v1, kind: Pod}
  matchConstraints:
    objectSelector:
      matchLabels: {app.kubernetes.io/name: pontoon}
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}
  matchConditions:
  - name: serving
    expression: "!has(oldObject.metadata.deletionTimestamp) && oldObject.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')"
  - name: controller
    expression: "request.userInfo.username in ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']"
  - name: nodes
    expression: "[oldObject, params].all(p, p.spec.?subdomain.orValue('').contains('-peers'))"
  validations:
  - expression: "!has(params.metadata.deletionTimestamp) && params.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')"
    reason: Forbidden
    message: another Pontoon pod is not ready, so restarting this one could lose quorum; repair or delete that pod first, or lower replicaCount if it never started
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
  name: pontoon-rollout
spec:
  policyName: pontoon-rollout
  validationActions: [Deny]
  paramRef:
    selector:
      matchLabels: {app.kubernetes.io/name: pontoon}
    parameterNotFoundAction: Allow
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
  name: pontoon-restart
spec:
  policyName: pontoon-restart
  validationActions: [Deny]
  paramRef:
    selector:
      matchLabels: {app.kubernetes.io/name: pontoon}
    parameterNotFoundAction: Allow
