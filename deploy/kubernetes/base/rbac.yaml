# Generated from deploy/helm/pontoon. Do not edit: run `make generate`.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: pontoon-nodes
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
---
# Lets the nodes publish the members. A namespace's admin must be able to grant all of this.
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
- {apiGroups: [""], resources: [services], resourceNames: [pontoon-peers, pontoon-members], verbs: [patch]}
# Without these, a node of 0.5.0 would admit a pod that it has not listed.
- {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
- {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [list]}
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
