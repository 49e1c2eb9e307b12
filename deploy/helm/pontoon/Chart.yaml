apiVersion: v2
name: pontoon
description: An etcd-compatible key-value store that scales out
type: application
version: 0.10.0
appVersion: 0.10.0
kubeVersion: ">=1.30.0-0"
home: https://github.com/pontoon-kv/pontoon
keywords: [etcd, key-value, raft]
