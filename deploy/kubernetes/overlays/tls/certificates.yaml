# Generated from deploy/helm/pontoon. Do not edit: run `make manifests`.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: pontoon-ca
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
  issuerRef: {kind: Issuer, name: pontoon-ca}
---
# Nodes are servers and clients of each other. They accept only certificates with this common name, because
# the same CA issues client certificates.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: pontoon-peers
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
# A CA for this namespace only. Client certificates also come from the issuer pontoon-ca.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: pontoon-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: pontoon-ca
spec:
  ca: {secretName: pontoon-ca}
