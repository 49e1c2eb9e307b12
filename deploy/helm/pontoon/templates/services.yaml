{{- /* A list that is no longer maintained must go. Helm would conflict with the nodes over it, so there they delete it themselves. */}}
{{- $cleared := ternary (dict "pontoon-members" "") dict (not (or (include "pontoon.published" .) (include "pontoon.live" . | fromJson).visible)) -}}
# For clients: any pod that is ready.
apiVersion: v1
kind: Service
{{ include "pontoon.metadata" (list . "") }}
spec:
  selector: {{ include "pontoon.selector" . }}
  {{- with .Values.trafficDistribution }}
  trafficDistribution: {{ . }}
  {{- end }}
  ports:
  - {name: client, port: 2379, targetPort: client}
---
# Gives each pod a stable DNS name, such as pontoon-0.pontoon-peers.
apiVersion: v1
kind: Service
{{ include "pontoon.metadata" (list . "-peers" (include "pontoon.membersLabel" . | fromYaml)) }}
  {{- with merge (include "pontoon.shrinks" . | fromJson) $cleared }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  clusterIP: None
  # Pods must resolve each other before they can become ready.
  publishNotReadyAddresses: true
  selector: {{ include "pontoon.selector" . }}
  ports:
  - {name: peer, port: 2380, targetPort: peer}
  - {name: client, port: 2379, targetPort: client}
---
# Keeps the list of members for a reinstall. Unlike ConfigMaps, kube-apiserver always watches Services; see rollout.yaml.
apiVersion: v1
kind: Service
{{ include "pontoon.metadata" (list . "-members" (include "pontoon.membersLabel" . | fromYaml)) }}
  annotations: {helm.sh/resource-policy: keep{{ if $cleared }}, pontoon-members: ""{{ end }}}
spec: {clusterIP: None}
