{{- if .Values.monitoring.dashboard }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "pontoon.fullname" . }}-dashboard
  labels: {{- merge (include "pontoon.labels" . | fromYaml) (dict "grafana_dashboard" "1") | toYaml | nindent 4 }}
data:
  pontoon.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
