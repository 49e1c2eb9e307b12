{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "pontoon.labels" . }}
spec:
  podSelector:
    matchLabels: {{ include "pontoon.labels" . }}
  policyTypes: [Ingress]
  ingress:
  # The peer port gives access to all data without authentication.
  - from:
    - podSelector:
        matchLabels: {{ include "pontoon.labels" . }}
    ports:
    - {port: peer}
    - {port: client}
  # Clients are pods with this label, in any namespace.
  - from:
    - namespaceSelector: {}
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
