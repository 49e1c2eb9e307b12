# Generated from deploy/helm/pontoon. Do not edit: run `make generate`.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: pontoon
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: pontoon}
  policyTypes: [Ingress]
  ingress:
  # The peer port gives access to all data without authentication.
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: pontoon}
    ports:
    - {port: peer}
    - {port: client}
  # Clients are pods with this label, in any namespace.
  - from:
    - namespaceSelector: {}
      podSelector:
        matchLabels: {pontoon-client: "true"}
    ports:
    - {port: client}
  # Metrics contain no client data.
  - from:
    - namespaceSelector: {}
    ports:
    - {port: metrics}
