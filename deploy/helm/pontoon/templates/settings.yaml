{{- $live := include "pontoon.live" . | fromJson }}
{{- $pods := include "pontoon.pods" . | fromJsonArray -}}
apiVersion: v1
kind: ConfigMap
{{ include "pontoon.metadata" (list . "-settings") }}
  annotations: {helm.sh/resource-policy: keep}
data:
  # Variables that depend on the pools. In the pod template, a change would restart all pods.
  # The listed pods bootstrap the cluster, and the others join it. A restore lists all, so that each imports only its share.
  PONTOON_INITIAL_CLUSTER: >-
    {{- range $i, $pod := ternary (chunk 3 $pods | first) $pods (empty (.Values.restore).location) }}{{ if $i }},{{ end }}
    {{ $pod }}={{ include "pontoon.url" (list $ $pod) }}:2380
    {{- end }}
  {{- if not (include "pontoon.oldImage" .) }}
  # A pod that has not started may have the data.
  PONTOON_BOOTSTRAP_EXPECT: "{{ len $pods }}"
  {{- end }}
  {{- if and (lt (int .Values.replicaCount) 3) (not (.Values.restore).location) }}
  # A new pool can change which pods are listed, and by default each listed node that joins raises the replication factor.
  PONTOON_REPLICAS: "3"
  {{- end }}
  {{- if not (include "pontoon.published" .) }}
  # A joining node passes this on, so that members which cannot use the Kubernetes API admit it.
  MEMBER_PUBLISHING: disabled
  {{- end }}
  {{- with and (.Values.restore).location .Values.restore.usersFrom }}
  # Pods fail until they get this, and a new pod template may not reach pods that are not ready.
  PONTOON_IMPORT_USERS_FROM: {{ quote . }}
  {{- end }}
  # What the next upgrade or installation must know about this one.
  chart: {{ quote .Chart.Name }}
  scheme: {{ include "pontoon.scheme" . }}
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
  {{- if or .Values.admissionPolicy.enabled (include "pontoon.unwantedPolicies" . | fromJsonArray) }}
  policy: "true"
  {{- end }}
