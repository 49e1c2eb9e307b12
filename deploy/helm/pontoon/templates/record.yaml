{{- $live := include "pontoon.live" . | fromJson }}
{{- $pods := include "pontoon.pods" . | fromJsonArray -}}
# What the next upgrade or installation must know about this one. It is kept with the volumes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "pontoon.fullname" . }}-nodes
  labels: {{- include "pontoon.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    {{- with $live.unused }}
    pontoon-unused-pods: {{ join "," . }}
    {{- end }}
data:
  {{- if not (include "pontoon.oldImage" .) }}
  # A pod that has not started may have the data. As a variable in the pod template, this would restart all pods when scaling.
  PONTOON_BOOTSTRAP_EXPECT: "{{ len $pods }}"
  {{- end }}
  chart: {{ quote .Chart.Name }}
  scheme: {{ include "pontoon.scheme" . }}
  # The scale-in policy guards these counts. That stops the removal of a pool, and keeps live nodes from being retired here.
  {{- range $name, $set := include "pontoon.sets" . | fromJson }}
  replicas.{{ $name }}: "{{ int $set.replicaCount }}"
  {{- end }}
  {{- range $pod, $claim := $live.claims }}
  {{- if not (has $pod $pods) }}
  retired.{{ $pod }}: {{ quote $claim.uid }}
  {{- end }}
  {{- end }}
  {{- if (.Values.restore).location }}
  restore: {{ include "pontoon.restorePoint" . | quote }}
  {{- end }}
  {{- /* These outlast their values, because the hook that undoes a value may fail or be skipped. */}}
  {{- if or .Values.backup.location (and $live.claims $live.record.backups) }}
  backups: "true"
  {{- end }}
  {{- if or .Values.backup.recipients (and $live.claims $live.record.recipients) }}
  recipients: "true"
  {{- end }}
  {{- if or .Values.admissionPolicy.enabled (include "pontoon.policyRemains" .) }}
  policy: "true"
  {{- end }}
