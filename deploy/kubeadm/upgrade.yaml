# kubeadm upgrade apply --config upgrade.yaml, and kubeadm upgrade node --config upgrade.yaml on the other machines.
# An upgrade writes the manifest of the static pod from scratch, with only the patches that are named here.
apiVersion: kubeadm.k8s.io/v1beta4
kind: UpgradeConfiguration
apply:
  patches:
    directory: /etc/kubernetes/patches
node:
  patches:
    directory: /etc/kubernetes/patches
