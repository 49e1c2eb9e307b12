# kubeadm's keys and data directory belong to root, because etcd's image runs as root.
spec:
  securityContext:
    runAsUser: 0
    runAsGroup: 0
