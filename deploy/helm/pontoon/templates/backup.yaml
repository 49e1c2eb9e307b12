{{- with .Values.backup }}
{{- if .location }}
{{- if and (hasPrefix "/" .location) (not .volumeClaim) }}
{{- fail "backup.location is a directory: set backup.volumeClaim to a ReadWriteMany claim, or use s3://BUCKET/PREFIX" }}
{{- end }}
{{- $args := list "backup" "schedule" .location "--every" .every "--full" .full "--keep" .keep }}
{{- range .recipients }}
{{- $args = concat $args (list "--recipient" .) }}
{{- end }}
{{- /* The job fails until the cluster has started. Ten retries span about half an hour. */}}
{{ include "pontoon.job" (dict "root" $ "name" "backup-schedule" "hook" "post-install,post-upgrade" "args" $args "retries" 10 "backup" .) }}
{{- end }}
{{- end }}
