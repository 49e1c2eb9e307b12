{{/*
The variables of a node. It takes a dict with root and set. Server-side apply rejects duplicates, so only the last entry
of a name stays. It keeps the place of the first, unless it is a flag: a variable can refer only to earlier ones.
*/}}
{{- define "pontoon.env" -}}
{{- $names := list }}
{{- $last := dict }}
{{- range include "pontoon.envEntries" . | fromYamlArray }}
{{- $names = append (ternary (without $names .name) $names (hasPrefix "PONTOON_" .name)) .name }}
{{- $_ := set $last .name . }}
{{- end }}
{{- range uniq $names }}
{{ list (get $last .) | toYaml }}
{{- end }}
{{- end }}

{{- define "pontoon.envEntries" -}}
{{- $values := .root.Values }}
{{- $name := include "pontoon.fullname" .root }}
{{- $config := .set.config | default dict }}
{{- $labels := list "zone=$(ZONE)" (get $config "node-labels") | compact }}
{{- range $label, $value := .set.labels }}
{{- if $value }}{{ $labels = append $labels (printf "%s=%s" $label $value) }}{{ end }}
{{- end }}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: POD_NAMESPACE
  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
{{- with .set.zone }}
- {name: ZONE, value: {{ quote . }}}
{{- else }}
# Set since Kubernetes 1.35. Without it, replicas are not spread over zones.
- name: ZONE
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
{{- end }}
- {name: SCHEME, value: {{ include "pontoon.scheme" .root }}}
- {name: PONTOON_NAME, value: $(POD_NAME)}
- {name: PONTOON_DATA_DIR, value: /var/lib/pontoon}
{{- if not (include "pontoon.oldImage" .root) }}
- {name: PONTOON_REMOVED_FILE, value: /run/pontoon/removed}
{{- end }}
- {name: PONTOON_NODE_LABELS, value: {{ join "," $labels | quote }}}
{{- if include "pontoon.account" .root }}
- {name: PONTOON_PUBLISH_MEMBERS, value: {{ quote $name }}}
{{- end }}
- {name: PONTOON_JOIN, value: "$(SCHEME)://{{ $name }}-peers.$(POD_NAMESPACE).svc:2380"}
# Nodes with another token cannot join. In the pod template, so that a change restarts the members that check it.
{{- with $values.auth.clusterTokenSecret }}
- name: PONTOON_INITIAL_CLUSTER_TOKEN
  valueFrom: {secretKeyRef: {name: {{ quote . }}, key: token}}
{{- else }}
- {name: PONTOON_INITIAL_CLUSTER_TOKEN, value: "{{ $name }}.$(POD_NAMESPACE)"}
{{- end }}
{{- if $values.auth.enabled }}
- {name: PONTOON_INITIAL_ROOT_PASSWORD_FILE, value: /auth/password}
{{- end }}
- {name: PONTOON_LISTEN_PEER_URLS, value: "$(SCHEME)://:2380"}
- name: PONTOON_INITIAL_ADVERTISE_PEER_URLS
  value: $(SCHEME)://$(POD_NAME).{{ $name }}-peers.$(POD_NAMESPACE).svc:2380
- {name: PONTOON_LISTEN_CLIENT_URLS, value: "$(SCHEME)://:2379"}
- name: PONTOON_ADVERTISE_CLIENT_URLS
  value: $(SCHEME)://$(POD_NAME).{{ $name }}-peers.$(POD_NAMESPACE).svc:2379
- {name: PONTOON_LISTEN_METRICS_URLS, value: "http://:2381"}
{{- if $values.tls.enabled }}
{{- range $prefix, $dir := dict "PONTOON" "/tls/clients" "PONTOON_PEER" "/tls/peers" }}
- {name: {{ $prefix }}_CERT_FILE, value: {{ $dir }}/tls.crt}
- {name: {{ $prefix }}_KEY_FILE, value: {{ $dir }}/tls.key}
- {name: {{ $prefix }}_TRUSTED_CA_FILE, value: {{ $dir }}/ca.crt}
- {name: {{ $prefix }}_CLIENT_CERT_AUTH, value: "true"}
{{- end }}
{{- if include "pontoon.trustsBothCAs" .root }}
- {name: PONTOON_PEER_TRUSTED_CA_FILE, value: /tls/peer-cas}
{{- end }}
- {name: PONTOON_PEER_CERT_ALLOWED_CN, value: pontoon-peer}
# The common name identifies nodes. Checking addresses too would reject a new pod until DNS has its IP.
- {name: PONTOON_PEER_SKIP_CLIENT_SAN_VERIFICATION, value: "true"}
# For pontoon and etcdctl, when they run in the pod.
{{ include "pontoon.clientTLS" . }}
{{- end }}
{{- with and ($values.restore).location $values.restore }}
- {name: PONTOON_IMPORT, value: {{ quote .location }}}
{{- range $variable, $value := dict "IMPORT_AT" .at "IMPORT_REVISION" .revision "REPLICAS" .replicas "IMPORT_IDENTITY" (and .identitySecret "/restore/identity") }}
{{- with $value }}
- {name: PONTOON_{{ $variable }}, value: {{ include "pontoon.text" . }}}
{{- end }}
{{- end }}
{{- end }}
{{- range $flag, $value := omit $config "node-labels" }}
{{- if not (kindIs "invalid" $value) }}
- {name: PONTOON_{{ $flag | upper | replace "-" "_" }}, value: {{ include "pontoon.text" $value }}}
{{- end }}
{{- end }}
{{- range $values.extraEnv }}
- {{ toJson . }}
{{- end }}
{{- end }}
