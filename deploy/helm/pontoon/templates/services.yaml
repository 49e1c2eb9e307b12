# For clients: any pod that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "pontoon.labels" . }}
spec:
  selector: {{ include "pontoon.labels" . }}
  ports:
  - {name: client, port: 2379, targetPort: client}
---
# Gives each pod a stable DNS name, such as pontoon-0.pontoon-peers.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels: {{ include "pontoon.labels" . }}
spec:
  clusterIP: None
  # Pods must resolve each other before they can become ready.
  publishNotReadyAddresses: true
  selector: {{ include "pontoon.labels" . }}
  ports:
  - {name: peer, port: 2380, targetPort: peer}
  - {name: client, port: 2379, targetPort: client}
