# The base deployment with client and peer TLS. Requires cert-manager.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: pontoon
resources:
- ../../base
- certificates.yaml
patches:
- path: statefulset.yaml
# The DNS names in the certificates also include the namespace.
replacements:
- source: {kind: StatefulSet, name: pontoon, fieldPath: metadata.namespace}
  targets:
  - select: {kind: Certificate, name: pontoon-clients}
    fieldPaths: [spec.dnsNames.0, spec.dnsNames.1]
    options: {delimiter: ".", index: 1}
  - select: {kind: Certificate, name: pontoon-clients}
    fieldPaths: [spec.dnsNames.2]
    options: {delimiter: ".", index: 2}
  - select: {kind: Certificate, name: pontoon-peers}
    fieldPaths: [spec.dnsNames.0]
    options: {delimiter: ".", index: 1}
  - select: {kind: Certificate, name: pontoon-peers}
    fieldPaths: [spec.dnsNames.1]
    options: {delimiter: ".", index: 2}
