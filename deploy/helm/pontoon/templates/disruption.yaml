{{- $fixed := include "pontoon.fixedBudget" . -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "pontoon.metadata" (list . "") }}
  annotations: {{- merge (include "pontoon.counts" . | fromJson) (include "pontoon.shrinks" . | fromJson) | toYaml | nindent 4 }}
spec:
  # One pod at a time, because a range can be on any three. null clears what another writer has set, such as a node of 0.5.0.
  maxUnavailable: {{ if $fixed }}null{{ else }}1{{ end }}
  minAvailable: {{ if $fixed }}{{ sub (include "pontoon.pods" . | fromJsonArray | len) 1 }}{{ else }}null{{ end }}
  unhealthyPodEvictionPolicy: IfHealthyBudget # a pod that is not ready may still vote
  selector:
    matchLabels: {{ include "pontoon.selector" . }}
