# Generated from deploy/helm/pontoon. Do not edit: run `make manifests`.
# Makes a rollout wait while any pod is down, and a scale-in wait until its nodes are decommissioned. The StatefulSet
# controller waits only for the pods that it has already updated, and ignores disruption budgets. It retries a
# deletion that this policy denies, so it continues by itself. Needs Kubernetes 1.30.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: pontoon-rollout
  labels: {app.kubernetes.io/name: pontoon}
spec:
  paramKind: {apiVersion: apps/v1, kind: StatefulSet}
  matchConstraints:
    objectSelector:
      matchLabels: {app.kubernetes.io/name: pontoon}
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}
  variables:
  # The pod is ready, and its StatefulSet is neither deleted nor scaled to zero. A decommissioned node is not ready.
  - name: serving
    expression: >-
      oldObject.metadata.?ownerReferences.orValue([]).exists(o, o.uid == params.metadata.uid) &&
      oldObject.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True') &&
      params.spec.replicas > 0 &&
      !has(oldObject.metadata.deletionTimestamp) && !has(params.metadata.deletionTimestamp) &&
      !has(namespaceObject.metadata.deletionTimestamp)
  # The pod would not be created again.
  - name: surplus
    expression: int(oldObject.metadata.name.substring(params.metadata.name.size() + 1)) >= params.spec.replicas
  # The controller deletes the pod, or somebody does so while the pod is out of date.
  - name: rollout
    expression: >-
      request.userInfo.username == 'system:serviceaccount:kube-system:statefulset-controller' ||
      params.status.?observedGeneration.orValue(0) != params.metadata.generation ||
      params.status.?updateRevision.orValue('') != oldObject.metadata.labels[?'controller-revision-hash'].orValue('')
  - name: allReady
    expression: >-
      [params.spec.replicas, params.status.replicas].all(n, params.status.?readyReplicas.orValue(0) >= n)
  validations:
  - expression: "!variables.serving || !variables.surplus"
    reason: Forbidden
    message: this Pontoon node is still in the cluster; run pontoon node decommission for it, or scale up again
  - expression: "!variables.serving || variables.surplus || !variables.rollout || variables.allReady"
    reason: Forbidden
    message: another Pontoon pod is not ready, so restarting this one could lose quorum; repair or delete that pod first
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: pontoon-rollout
  labels: {app.kubernetes.io/name: pontoon}
spec:
  policyName: pontoon-rollout
  validationActions: [Deny]
  # The StatefulSets in the pod's namespace.
  paramRef:
    selector:
      matchLabels: {app.kubernetes.io/name: pontoon}
    parameterNotFoundAction: Allow
