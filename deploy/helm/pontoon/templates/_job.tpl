{{/*
A hook that runs a pontoon command against the cluster. It takes a dict with:
  root     the chart's context
  name     the suffix of the job's name
  hook     when Helm runs it
  args     the command's arguments
  pods     the pods that it can connect to
  retries  how often a failed command is repeated
  backup   the values "backup", if the command reads the backup location
*/}}
{{- define "pontoon.job" -}}
{{- $values := .root.Values }}
{{- $endpoints := list }}
{{- range slice .pods 0 (min 3 (len .pods)) }}
{{- $endpoints = append $endpoints (print (include "pontoon.url" (list $.root .)) ":2379") }}
{{- end -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ printf "%s-%s" (include "pontoon.fullname" .root) .name | trunc 63 }}
  labels: {{- include "pontoon.labels" .root | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .hook }}
    # A failed job is kept for its log.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: {{ .retries }}
  # Repeating does not help with a usage error.
  podFailurePolicy:
    rules:
    - {action: FailJob, onExitCodes: {operator: In, values: [2]}}
  template:
    metadata:
      # Without the nodes' label, so that Services and the disruption budget do not select this pod.
      labels: {{ merge (dict "pontoon-client" "true") (omit (include "pontoon.podLabels" .root | fromJson) "app.kubernetes.io/name") | toJson }}
    spec:
      {{- include "pontoon.podSettings" $values | nindent 6 }}
      automountServiceAccountToken: false
      restartPolicy: Never
      containers:
      - name: pontoon
        args: {{ toJson .args }}
        env:
        - {name: PONTOON_ENDPOINTS, value: {{ join "," $endpoints | quote }}}
        {{- if $values.tls.enabled }}
        {{- include "pontoon.clientTLS" . | nindent 8 }}
        {{- end }}
        {{- with $values.auth.rootPasswordSecret }}
        - {name: PONTOON_USER, value: root}
        - name: PONTOON_PASSWORD
          valueFrom: {secretKeyRef: {name: {{ quote . }}, key: password}}
        {{- end }}
        {{- with (.backup).credentialsSecret }}
        envFrom:
        - secretRef: {name: {{ quote . }}}
        {{- end }}
        resources:
          requests: {cpu: 100m, memory: 256Mi}
          limits: {memory: 256Mi}
        {{- include "pontoon.containerSettings" .root | nindent 8 }}
        volumeMounts: {{- include "pontoon.volumes" (dict "root" .root "backups" .backup) | trimPrefix "\n" | nindent 6 }}
{{- end }}
