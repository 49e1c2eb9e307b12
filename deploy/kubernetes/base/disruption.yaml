# Generated from deploy/helm/pontoon. Do not edit: run `make manifests`.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pontoon
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
  annotations:
    # For the scale-in policy.
    replicas.pontoon: "3"
spec:
  # One pod at a time, regardless of their number: a range's three replicas can be on any of them.
  maxUnavailable: 1
  # A pod that is not ready must not keep its machine from being drained.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: pontoon}
