# Generated from deploy/helm/pontoon. Do not edit: run `make generate`.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: pontoon-ca
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
spec:
  isCA: true
  commonName: pontoon-ca
  secretName: pontoon-ca
  # Pods trust only the current CA. Rotating it would need a period in which they trust both.
  duration: 87600h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {kind: Issuer, name: pontoon-self-signed}
---
# The server certificate. Commands run in a pod use it as a client certificate, so it needs both usages.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: pontoon-clients
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
spec:
  secretName: pontoon-clients
  dnsNames:
  - pontoon.pontoon.svc
  - pontoon.pontoon.svc.cluster.local
  - "*.pontoon-peers.pontoon.svc"
  - pontoon
  - localhost
  ipAddresses: [127.0.0.1]
  usages: [digital signature, key encipherment, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {"kind":"Issuer","name":"pontoon-ca"}
---
# Nodes are servers and clients of each other. They accept only certificates with this common name, because
# the same CA may issue client certificates.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: pontoon-peers
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
spec:
  secretName: pontoon-peers
  commonName: pontoon-peer
  dnsNames:
  - pontoon-peers.pontoon.svc
  - "*.pontoon-peers.pontoon.svc"
  usages: [digital signature, key encipherment, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {kind: Issuer, name: pontoon-ca}
---
# A CA for this namespace only. Unless tls.clientIssuer is set, it also issues the certificates of clients.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: pontoon-self-signed
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: pontoon-ca
  labels:
    app.kubernetes.io/instance: pontoon
    app.kubernetes.io/name: pontoon
spec:
  ca: {secretName: pontoon-ca}
