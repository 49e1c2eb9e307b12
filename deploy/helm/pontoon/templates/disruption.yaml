apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "pontoon.labels" . }}
spec:
  # Always 1, regardless of the number of pods: a range's three replicas can be on any of them.
  maxUnavailable: 1
  # A pod that is not ready must not keep its machine from being drained.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{ include "pontoon.labels" . }}
