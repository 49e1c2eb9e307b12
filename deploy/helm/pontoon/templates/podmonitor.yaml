{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  # The job's name. Rules and dashboards for etcd look for jobs with etcd in their names.
  name: {{ include "pontoon.fullname" . }}-etcd
  labels: {{- mergeOverwrite (include "pontoon.labels" . | fromYaml) .Values.monitoring.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{ include "pontoon.selector" . }}
  podMetricsEndpoints:
  - port: metrics
{{- end }}
