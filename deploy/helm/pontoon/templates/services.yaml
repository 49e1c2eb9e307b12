# For clients: any pod that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "pontoon.fullname" . }}
  labels: {{- include "pontoon.labels" . | nindent 4 }}
spec:
  selector: {{ include "pontoon.selector" . }}
  ports:
  - {name: client, port: 2379, targetPort: client}
---
# Gives each pod a stable DNS name, such as pontoon-0.pontoon-peers.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "pontoon.fullname" . }}-peers
  labels: {{- include "pontoon.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Pods must resolve each other before they can become ready.
  publishNotReadyAddresses: true
  selector: {{ include "pontoon.selector" . }}
  ports:
  - {name: peer, port: 2380, targetPort: peer}
  - {name: client, port: 2379, targetPort: client}
