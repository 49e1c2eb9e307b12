{{- $live := include "pontoon.live" . | fromJson }}
{{- $current := not (include "pontoon.oldImage" .) }}
{{- with .Values.backup }}
{{- $args := list }}
{{- if .location }}
{{- $args = list .location "--every" .every "--full" .full "--keep" .keep }}
{{- range .recipients }}
{{- $args = concat $args (list "--recipient" .) }}
{{- end }}
{{- if and $live.record.recipients (not .recipients) }}
{{- $args = append $args "--no-encryption" }}
{{- end }}
{{- else if and $current $live.claims $live.record.backups }}
{{- $args = list "--off" }}
{{- end }}
{{- if $args }}
{{- $args = concat (list "backup" "schedule") (ternary (list "--name=helm") list $current) $args }}
{{- /* The job fails until the cluster has started, and one of its endpoints has the new release. So it asks the last pods, which are
upgraded first. Ten retries span about half an hour. */}}
{{ include "pontoon.job" (dict "root" $ "name" "backup-schedule" "hook" "post-install,post-upgrade,post-rollback" "args" $args
  "pods" (include "pontoon.pods" $ | fromJsonArray | reverse) "retries" 10 "backup" .) }}
{{- end }}
{{- end }}
