# Values for a new cluster that meets the security checklist. docs/deploy/going-to-production.md has the steps.
# Pass this file first, and your own after it. Helm rejects every REQUIRED that your file does not replace.
#
# You also supply:
#   - cert-manager and the Prometheus operator
#   - a network plugin that enforces network policies
#   - the Secrets pontoon-auth (keys "password" and "token") and pontoon-backup (the bucket's credentials)
#   - a log collector for the pods' standard output, which has the audit records
#   - a user and a role, or a tenant, for each application, once the cluster runs

size:
  # A class of encrypted SSDs. Pontoon does not encrypt its data directory.
  storageClass: REQUIRED

zones:
  required: true

tls:
  enabled: true
  # An existing release reaches this in steps; see values.yaml.
  peerCA: separate

auth:
  enabled: true
  rootPasswordSecret: pontoon-auth
  clusterTokenSecret: pontoon-auth

networkPolicy:
  # Clients in other namespaces need this label on their namespace, as well as on their pods.
  namespaceSelector:
    matchLabels: {pontoon-client: "true"}

backup:
  # s3://BUCKET/PREFIX
  location: REQUIRED
  # age public keys. Keep the private keys outside the cluster.
  recipients: [REQUIRED]
  # Clear this if the pods get a cloud role through serviceAccountName.
  credentialsSecret: pontoon-backup

monitoring:
  enabled: true

config:
  # How far back watchers can resume, and pontoon keys undo reaches without a backup. Use 0 if kube-apiserver compacts.
  # pontoon cluster retention overrides it without a rollout.
  auto-compaction-retention: 1h
  audit-stdout: true
  # The prefixes that hold secrets, separated by commas, or "" if there are none.
  audit-reads: REQUIRED
  # cert-manager renews certificates, but revokes none. To revoke some, put a CRL into a Secret, and uncomment the rest of this file.
#  client-crl-file: /crl/clients.crl
#extraVolumes:
#- {name: crl, secret: {secretName: pontoon-crl}}
#extraVolumeMounts:
#- {name: crl, mountPath: /crl, readOnly: true}
