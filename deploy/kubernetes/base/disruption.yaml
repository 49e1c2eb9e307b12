# Generated from deploy/helm/pontoon. Do not edit: run `make manifests`.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pontoon
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
    pontoon-members: published
spec:
  # The nodes set minAvailable to all members but one. Until then, no ready pod can be evicted.
  unhealthyPodEvictionPolicy: IfHealthyBudget # a pod that is not ready may still vote
  selector:
    matchLabels: {app.kubernetes.io/name: pontoon}
