# Generated from deploy/helm/pontoon. Do not edit: run `make manifests`.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pontoon
  labels: {app.kubernetes.io/name: pontoon}
spec:
  # Always 1, regardless of the number of pods: a range's three replicas can be on any of them.
  maxUnavailable: 1
  # A pod that is not ready must not keep its machine from being drained.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: pontoon}
