{{- if .Values.monitoring.dashboard }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-dashboard
  labels: {{ merge (include "pontoon.labels" . | fromYaml) (dict "grafana_dashboard" "1") | toJson }}
data:
  pontoon.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
