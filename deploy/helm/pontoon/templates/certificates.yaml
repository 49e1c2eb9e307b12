{{- if and .Values.tls.enabled .Values.tls.certManager }}
# A CA for this namespace only. Client certificates also come from the issuer {{ .Release.Name }}-ca.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ .Release.Name }}-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ .Release.Name }}-ca
spec:
  isCA: true
  commonName: {{ .Release.Name }}-ca
  secretName: {{ .Release.Name }}-ca
  # Pods trust only the current CA. Rotating it would need a period in which they trust both.
  duration: 87600h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {kind: Issuer, name: {{ .Release.Name }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ .Release.Name }}-ca
spec:
  ca: {secretName: {{ .Release.Name }}-ca}
---
# The server certificate. Commands run in a pod use it as a client certificate, so it needs both usages.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ .Release.Name }}-clients
spec:
  secretName: {{ .Release.Name }}-clients
  dnsNames:
  - {{ .Release.Name }}.{{ .Release.Namespace }}.svc
  - {{ .Release.Name }}.{{ .Release.Namespace }}.svc.cluster.local
  - "*.{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc"
  - {{ .Release.Name }}
  - localhost
  {{- range .Values.tls.dnsNames }}
  - {{ quote . }}
  {{- end }}
  ipAddresses: [127.0.0.1]
  usages: [digital signature, key encipherment, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {kind: Issuer, name: {{ .Release.Name }}-ca}
---
# Nodes are servers and clients of each other. They accept only certificates with this common name, because
# the same CA issues client certificates.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ .Release.Name }}-peers
spec:
  secretName: {{ .Release.Name }}-peers
  commonName: pontoon-peer
  dnsNames:
  - {{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc
  - "*.{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc"
  usages: [digital signature, key encipherment, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {kind: Issuer, name: {{ .Release.Name }}-ca}
{{- end }}
