# Generated from deploy/helm/pontoon. Do not edit: run `make manifests`.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: pontoon-nodes
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
---
# Lets the nodes publish the members. A pool that the values lack may still have some, so StatefulSets are not named.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: pontoon-nodes
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
rules:
- {apiGroups: [""], resources: [pods], verbs: [get]}
- {apiGroups: [""], resources: [services], verbs: [list]}
- {apiGroups: [""], resources: [services/status], resourceNames: [pontoon-peers, pontoon-members], verbs: [patch]}
- {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
- {apiGroups: [apps], resources: [statefulsets/status], verbs: [patch]}
- {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [list]}
- {apiGroups: [policy], resources: [poddisruptionbudgets], resourceNames: [pontoon, pontoon-members], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: pontoon-nodes
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: pontoon-nodes}
subjects: # running pods keep their account until they restart
- {kind: ServiceAccount, name: "pontoon-nodes"}
