# kubeadm init --config local-etcd.yaml: Pontoon runs on the control plane's machines, in place of etcd.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
etcd:
  local:
    # kubeadm adds the name: the image must be there as registry.example.com/etcd:0.10.0.
    imageRepository: registry.example.com
    imageTag: 0.10.0
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
patches:
  # Contains the etcd.yaml patch shipped with this file. `kubeadm join` needs the same setting.
  directory: /etc/kubernetes/patches
