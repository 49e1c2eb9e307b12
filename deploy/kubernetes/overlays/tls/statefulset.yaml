apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pontoon
spec:
  template:
    spec:
      containers:
      - name: pontoon
        env:
        - {name: SCHEME, value: https}
        - {name: PONTOON_CERT_FILE, value: /tls/clients/tls.crt}
        - {name: PONTOON_KEY_FILE, value: /tls/clients/tls.key}
        - {name: PONTOON_TRUSTED_CA_FILE, value: /tls/clients/ca.crt}
        - {name: PONTOON_CLIENT_CERT_AUTH, value: "true"}
        - {name: PONTOON_PEER_CERT_FILE, value: /tls/peers/tls.crt}
        - {name: PONTOON_PEER_KEY_FILE, value: /tls/peers/tls.key}
        - {name: PONTOON_PEER_TRUSTED_CA_FILE, value: /tls/peers/ca.crt}
        - {name: PONTOON_PEER_CLIENT_CERT_AUTH, value: "true"}
        - {name: PONTOON_PEER_CERT_ALLOWED_CN, value: pontoon-peer}
        # The common name identifies nodes. Checking addresses too would reject a new pod until DNS has its IP.
        - {name: PONTOON_PEER_SKIP_CLIENT_SAN_VERIFICATION, value: "true"}
        # For pontoon and etcdctl, when they run in the pod.
        - {name: ETCDCTL_CACERT, value: /tls/clients/ca.crt}
        - {name: ETCDCTL_CERT, value: /tls/clients/tls.crt}
        - {name: ETCDCTL_KEY, value: /tls/clients/tls.key}
        volumeMounts:
        - {name: tls-clients, mountPath: /tls/clients, readOnly: true}
        - {name: tls-peers, mountPath: /tls/peers, readOnly: true}
      volumes:
      - name: tls-clients
        secret: {secretName: pontoon-clients, defaultMode: 0440}
      - name: tls-peers
        secret: {secretName: pontoon-peers, defaultMode: 0440}
