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
{{- $name := include "pontoon.fullname" .root }}
{{- $values := .root.Values }}
{{- $backup := .backup | default dict }}
{{- $endpoints := list }}
{{- range slice .pods 0 (min 3 (len .pods)) }}
{{- $host := printf "%s.%s-peers.%s.svc" . $name $.root.Release.Namespace }}
{{- $endpoints = append $endpoints (printf "%s://%s:2379" (include "pontoon.scheme" $.root) $host) }}
{{- end -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ printf "%s-%s" $name .name | trunc 63 }}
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
      restartPolicy: Never
      containers:
      - name: pontoon
        image: {{ include "pontoon.image" .root }}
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
        {{- with $backup.credentialsSecret }}
        envFrom:
        - secretRef: {name: {{ quote . }}}
        {{- end }}
        resources:
          requests: {cpu: 100m, memory: 256Mi}
          limits: {memory: 256Mi}
        {{- include "pontoon.containerSettings" . | nindent 8 }}
        volumeMounts:
        - {name: tmp, mountPath: /tmp}
        {{- if $values.tls.enabled }}
        - {name: tls-clients, mountPath: /tls/clients, readOnly: true}
        {{- end }}
        {{- if $backup.volumeClaim }}
        - {name: backups, mountPath: /mnt/backups}
        {{- end }}
      volumes:
      - name: tmp
        emptyDir: {}
      {{- if $values.tls.enabled }}
      - name: tls-clients
        secret: {secretName: {{ $name }}-clients, defaultMode: 0440}
      {{- end }}
      {{- with $backup.volumeClaim }}
      - name: backups
        persistentVolumeClaim: {claimName: {{ quote . }}}
      {{- end }}
{{- end }}
