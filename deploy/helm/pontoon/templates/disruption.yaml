{{- $published := include "pontoon.published" . }}
{{- /* Under the same name, helm rollback would add maxUnavailable to the nodes' minAvailable, and fail. kubectl apply cannot rename. */}}
{{- $suffix := and $published (include "pontoon.live" . | fromJson).visible "-members" | default "" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "pontoon.metadata" (list . $suffix (include "pontoon.membersLabel" . | fromYaml)) }}
spec:
  {{- if $published }}
  # The nodes set minAvailable to all members but one. Until then, no ready pod can be evicted.
  {{- else }}
  maxUnavailable: 1
  {{- end }}
  unhealthyPodEvictionPolicy: IfHealthyBudget # a pod that is not ready may still vote
  selector:
    matchLabels: {{ include "pontoon.selector" . }}
