{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  # The job's name. Rules and dashboards for etcd look for jobs with etcd in their names.
  name: {{ .Release.Name }}-etcd
  labels: {{ merge (include "pontoon.labels" . | fromYaml) .Values.monitoring.labels | toJson }}
spec:
  selector:
    matchLabels: {{ include "pontoon.labels" . }}
  podMetricsEndpoints:
  - port: metrics
{{- end }}
