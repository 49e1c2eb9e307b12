{{/* helm upgrade --reuse-values ignores new defaults, so the values that 0.3.0 lacks may be missing. */}}

{{/* Not empty if image.tag pins 0.3.0, which lacks some flags. */}}
{{- define "pontoon.oldImage" -}}
{{ regexFind "^v?0[.]3[.]" (.Values.image.tag | default "") }}
{{- end }}

{{- define "pontoon.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{/* A pod's URL without a port. It takes a list of the chart's context and the pod's name. */}}
{{- define "pontoon.url" -}}
{{ include "pontoon.scheme" (first .) }}://{{ last . }}.{{ include "pontoon.fullname" (first .) }}-peers.{{ (first .).Release.Namespace }}.svc
{{- end }}

{{/* A scalar as a quoted string. quote alone would print 8589934592 as 8.589934592e+09. */}}
{{- define "pontoon.text" -}}
{{ ternary . (toJson .) (kindIs "string" .) | quote }}
{{- end }}

{{- define "pontoon.clientTLS" -}}
- {name: ETCDCTL_CACERT, value: /tls/clients/ca.crt}
- {name: ETCDCTL_CERT, value: /tls/clients/tls.crt}
- {name: ETCDCTL_KEY, value: /tls/clients/tls.key}
{{- end }}

{{/* What the pods of nodes and of jobs have in common. It takes the values. */}}
{{- define "pontoon.podSettings" -}}
# Otherwise a Service named pontoon sets PONTOON_PORT and others, which look like settings.
enableServiceLinks: false
securityContext:{{ with .podSecurityContext }} {{ toJson . }}{{ else }}
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  # Volumes belong to this group. Without the policy, every start would change the ownership of all files.
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}
{{- with .image.pullSecrets }}
imagePullSecrets:
{{- range . }}
- name: {{ quote . }}
{{- end }}
{{- end }}
{{- range $field := list "nodeSelector" "priorityClassName" "serviceAccountName" "tolerations" }}
{{- with get $ $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "pontoon.containerSettings" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
securityContext:{{ with .Values.securityContext }} {{ toJson . }}{{ else }}
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
# `kubectl describe pod` shows why the container failed.
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* The mounts of a pod's only container, followed by the pod's volumes. It takes a dict with root, and node or backups. */}}
{{- define "pontoon.volumes" -}}
{{- $values := .root.Values }}
{{- $volumes := dict "/tmp" (dict "name" "tmp" "emptyDir" dict) }}
{{- if $values.tls.enabled }}
{{- $secret := dict "secretName" (print (include "pontoon.fullname" .root) "-clients") "defaultMode" 0440 }}
{{- $_ := set $volumes "/tls/clients" (dict "name" "tls-clients" "secret" $secret) }}
{{- end }}
{{- if .node }}{{ $volumes = merge $volumes (include "pontoon.nodeSecrets" .root | fromJson) }}{{ end }}
{{- with and (or .node .backups) $values.backup.volumeClaim }}
{{- $_ := set $volumes "/mnt/backups" (dict "name" "backups" "persistentVolumeClaim" (dict "claimName" .)) }}
{{- end }}
{{- with and .node ($values.restore).location $values.restore.identitySecret }}
{{- $_ := set $volumes "/restore" (dict "name" "restore" "secret" (dict "secretName" . "defaultMode" 0440)) }}
{{- end }}
{{- range $path, $volume := $volumes }}
  - {name: {{ .name }}, mountPath: {{ $path }}{{ if .secret }}, readOnly: true{{ end }}}
{{- end }}
{{- $extra := ternary $values dict (not (empty (or .node .backups))) }}
{{- range $extra.extraVolumeMounts }}
  - {{ toJson . }}
{{- end }}
volumes:
{{- range $volumes }}
{{ list . | toYaml }}
{{- end }}
{{- range $extra.extraVolumes }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* A quantity in a form that can be compared. Kubernetes stores 1.5Gi as 1536Mi. */}}
{{- define "pontoon.megabytes" -}}
{{- $units := dict "m" 1e-3 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 }}
{{- divf (mulf (regexFind "^[0-9.]+" .) (get $units (regexFind "[a-zA-Z]*$" .))) 1e6 | int64 }}
{{- end }}

{{- define "pontoon.restorePoint" -}}
{{ list .Values.restore.location .Values.restore.at (int64 .Values.restore.revision) | compact | join " " }}
{{- end }}
