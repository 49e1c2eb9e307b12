{{- if and .Values.tls.enabled .Values.tls.certManager }}
{{- $name := include "pontoon.fullname" . }}
{{- $peerCA := include "pontoon.peerCA" . }}
# A CA for this namespace only. Unless tls.clientIssuer is set, it also issues the certificates of clients.
apiVersion: cert-manager.io/v1
kind: Issuer
{{ include "pontoon.metadata" (list . "-self-signed") }}
spec:
  selfSigned: {}
{{- range ternary (list "-ca") (list "-ca" "-peer-ca") (eq $peerCA "shared") }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "pontoon.metadata" (list $ .) }}
spec:
  isCA: true
  commonName: {{ $name }}{{ . }}
  secretName: {{ $name }}{{ . }}
  # Pods trust only the current CA. Rotating it would need a period in which they trust both.
  duration: 87600h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {kind: Issuer, name: {{ $name }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
{{ include "pontoon.metadata" (list $ .) }}
spec:
  ca: {secretName: {{ $name }}{{ . }}}
{{- end }}
---
# The server certificate. Commands run in a pod use it as a client certificate, so it needs both usages.
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "pontoon.metadata" (list . "-clients") }}
spec:
  secretName: {{ $name }}-clients
  dnsNames:
  - {{ $name }}.{{ .Release.Namespace }}.svc
  - {{ $name }}.{{ .Release.Namespace }}.svc.cluster.local
  - "*.{{ $name }}-peers.{{ .Release.Namespace }}.svc"
  - {{ $name }}
  - localhost
  {{- range .Values.tls.dnsNames }}
  - {{ quote . }}
  {{- end }}
  ipAddresses: [127.0.0.1]
  usages: [digital signature, key encipherment, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {{ .Values.tls.clientIssuer | default (dict "kind" "Issuer" "name" (print $name "-ca")) | toJson }}
{{- $issuers := dict "-peers" "-ca" "-nodes" "-peer-ca" }}
{{- range $secret, $ca := omit $issuers (get (dict "shared" "-nodes" "separate" "-peers") $peerCA) }}
---
# Nodes are servers and clients of each other. They accept only certificates with this common name, because
# the same CA may issue client certificates.
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "pontoon.metadata" (list $ $secret) }}
spec:
  secretName: {{ $name }}{{ $secret }}
  commonName: pontoon-peer
  dnsNames:
  - {{ $name }}-peers.{{ $.Release.Namespace }}.svc
  - "*.{{ $name }}-peers.{{ $.Release.Namespace }}.svc"
  usages: [digital signature, key encipherment, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {kind: Issuer, name: {{ $name }}{{ $ca }}}
{{- end }}
{{- end }}
