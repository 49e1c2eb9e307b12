# Generated from deploy/helm/pontoon. Do not edit: run `make generate`.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pontoon
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
  annotations:
    pontoon-counted: ""
    replicas.pontoon: "3"
spec:
  # One pod at a time, because a range can be on any three. null clears what another writer has set, such as a node of 0.5.0.
  maxUnavailable: 1
  minAvailable: null
  unhealthyPodEvictionPolicy: IfHealthyBudget # a pod that is not ready may still vote
  selector:
    matchLabels: {app.kubernetes.io/name: pontoon}
