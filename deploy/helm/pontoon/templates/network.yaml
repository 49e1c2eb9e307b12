{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "pontoon.metadata" (list . "") }}
spec:
  podSelector:
    matchLabels: {{ include "pontoon.selector" . }}
  policyTypes: [Ingress]
  ingress:
  # The peer port gives access to all data without authentication.
  - from:
    - podSelector:
        matchLabels: {{ include "pontoon.selector" . }}
    ports:
    - {port: peer}
    - {port: client}
  {{- with .Values.networkPolicy.namespaceSelector }}
  # Clients are pods with this label, in this namespace or a selected one.
  - from:
    - podSelector:
        matchLabels: {pontoon-client: "true"}
    - namespaceSelector: {{ toJson . }}
  {{- else }}
  # Clients are pods with this label, in any namespace.
  - from:
    - namespaceSelector: {}
  {{- end }}
      podSelector:
        matchLabels: {pontoon-client: "true"}
    ports:
    - {port: client}
  # Metrics contain no client data.
  - from:
    - namespaceSelector: {}
    ports:
    - {port: metrics}
{{- end }}
