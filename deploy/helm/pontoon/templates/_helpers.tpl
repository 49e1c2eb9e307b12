{{/* Also the selector, which Kubernetes does not allow to change. */}}
{{- define "pontoon.labels" -}}
{app.kubernetes.io/name: {{ .Release.Name }}}
{{- end }}

{{- define "pontoon.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "pontoon.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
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

{{/* What the pods of nodes and of jobs have in common. */}}
{{- define "pontoon.podSettings" -}}
# Otherwise a Service named pontoon sets PONTOON_PORT and others, which look like settings.
enableServiceLinks: false
automountServiceAccountToken: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  # Volumes belong to this group. Without the policy, every start would change the ownership of all files.
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
{{- range . }}
- name: {{ quote . }}
{{- end }}
{{- end }}
{{- range $field := list "nodeSelector" "priorityClassName" "serviceAccountName" "tolerations" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "pontoon.containerSettings" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
# `kubectl describe pod` shows why the container failed.
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* A pod that restarts with the other scheme cannot reach its peers, so the rollout would stall with a node down. */}}
{{- define "pontoon.checkUpgrade" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- range (first .spec.template.spec.containers).env }}
{{- if and (eq .name "SCHEME") (ne .value (include "pontoon.scheme" $)) }}
{{- fail (printf "cannot change tls.enabled: the cluster uses %s; restore a backup into a new release instead" .value) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
