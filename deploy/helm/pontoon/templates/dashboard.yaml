{{- if .Values.monitoring.dashboard }}
apiVersion: v1
kind: ConfigMap
{{ include "pontoon.metadata" (list . "-dashboard" (dict "grafana_dashboard" "1")) }}
data:
  pontoon.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
