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
  {{- $live := include "pontoon.live" . | fromJson }}
  {{- if and $live.sets (not (and $live.listed (include "pontoon.published" .))) }}
  # Without a list of members, the scale-in policy relies on the job of this upgrade.
  annotations:
    {{- range $name, $set := $live.sets }}
    shrink.{{ $name }}: {{ .spec.replicas }}-to-{{ include "pontoon.sets" $ | fromJson | dig $name "replicaCount" 0 }}
    {{- end }}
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
  annotations: {helm.sh/resource-policy: keep}
spec: {clusterIP: None}
