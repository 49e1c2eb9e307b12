{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
# This names the job. Rules and dashboards for etcd look for jobs with etcd in their names.
{{ include "pontoon.metadata" (list . "-etcd" .Values.monitoring.labels) }}
spec:
  selector:
    matchLabels: {{ include "pontoon.selector" . }}
  podMetricsEndpoints:
  - port: metrics
{{- end }}
