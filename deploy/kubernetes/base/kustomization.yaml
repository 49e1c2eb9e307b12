# kubectl apply -k deploy/kubernetes/base
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: pontoon
resources:
- namespace.yaml
- defaults.yaml
- statefulset.yaml
- services.yaml
- rbac.yaml
- disruption.yaml
- rollout.yaml
- scale-in-policy.yaml
- network.yaml
