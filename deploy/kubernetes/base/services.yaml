# Generated from deploy/helm/pontoon. Do not edit: run `make generate`.
# For clients: any pod that is ready.
apiVersion: v1
kind: Service
metadata:
  name: pontoon
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
spec:
  selector: {app.kubernetes.io/name: pontoon}
  ports:
  - {name: client, port: 2379, targetPort: client}
---
# Gives each pod a stable DNS name, such as pontoon-0.pontoon-peers.
apiVersion: v1
kind: Service
metadata:
  name: pontoon-peers
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
    pontoon-members: published
spec:
  clusterIP: None
  # Pods must resolve each other before they can become ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: pontoon}
  ports:
  - {name: peer, port: 2380, targetPort: peer}
  - {name: client, port: 2379, targetPort: client}
---
# Keeps the list of members for a reinstall. Unlike ConfigMaps, kube-apiserver always watches Services; see rollout.yaml.
apiVersion: v1
kind: Service
metadata:
  name: pontoon-members
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
    pontoon-members: published
spec: {clusterIP: None}
