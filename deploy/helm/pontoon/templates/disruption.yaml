apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "pontoon.fullname" . }}
  labels: {{- include "pontoon.labels" . | nindent 4 }}
  annotations:
    # For the scale-in policy.
    {{- range $name, $set := include "pontoon.sets" . | fromJson }}
    replicas.{{ $name }}: "{{ int $set.replicaCount }}"
    {{- end }}
    {{- with (include "pontoon.live" . | fromJson).unused }}
    pontoon-unused-pods: {{ join "," . }}
    {{- end }}
spec:
  # One pod at a time, regardless of their number: a range's three replicas can be on any of them.
  {{- if include "pontoon.fixedBudget" . }}
  minAvailable: {{ sub (include "pontoon.pods" . | fromJsonArray | len) 1 }}
  {{- else }}
  maxUnavailable: 1
  {{- end }}
  # A pod that is not ready must not keep its machine from being drained.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{ include "pontoon.selector" . }}
