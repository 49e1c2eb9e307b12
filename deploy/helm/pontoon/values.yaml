# The manual's page docs/deploy/kubernetes.md explains these values. For production, start from values-production.yaml.

# The number of nodes outside pools. Lowering it decommissions the last nodes before their pods are deleted.
# With those of the pools, there must be at least 3.
replicaCount: 3

# More nodes, in one StatefulSet per pool. size and config are merged with the top-level values; nodeSelector and tolerations replace them.
pools: {}
#  events:
#    replicaCount: 3
#    zone: eu-west-1a
#    labels: {role: events} # for placement rules
#    size: {disk: 20Gi}

# Objects are named RELEASE, or RELEASE-pontoon if the chart is a dependency. Choose the name at installation.
nameOverride: "" # RELEASE-NAME
fullnameOverride: ""

image:
  repository: ghcr.io/pontoon-kv/pontoon
  tag: "" # default: the chart's appVersion
  pullSecrets: [] # names of Secrets

# The size of each node. Kubernetes does not allow changing disk or storageClass after the installation.
size:
  cpu: 1
  memory: 2Gi
  disk: 10Gi
  storageClass: ""

zones:
  # Leave one of the first three pods pending rather than make their zones uneven. Other pods, and all under helm template,
  # only prefer even zones; pools guarantee them. Machines need the label topology.kubernetes.io/zone.
  required: false
  # Use only these zones.
  names: []

# PreferClose sends clients to a pod in their own zone if one is ready. Needs Kubernetes 1.31; since 1.34 also named PreferSameZone.
trafficDistribution: ""

# Set to false only for a test cluster with fewer machines than pods.
onePodPerMachine: true

tls:
  # Mutual TLS for clients and peers. Choose it at installation.
  enabled: false
  # Issue the certificates with cert-manager. Otherwise, create the Secrets NAME-clients and NAME-peers.
  certManager: true
  # shared: the chart's CA signs the nodes' certificates too. separate: they have their own CA, and are in the Secret NAME-nodes.
  # An existing release goes through shared, prepare, switch and separate, with a complete rollout for each.
  peerCA: shared
  # The issuer of the server and client certificates, such as {kind: ClusterIssuer, name: ca}. Default: the chart's own.
  clientIssuer: {}
  # Additional names in the server certificate.
  dnsNames: []

backup:
  # s3://BUCKET/PREFIX, or /mnt/backups with volumeClaim. If empty, the chart sets no schedule.
  location: ""
  every: 5m
  full: 7d
  keep: 30d
  # Encrypt backups for these age public keys.
  recipients: []
  # A Secret with variables such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  credentialsSecret: ""
  # An existing ReadWriteMany claim, which every pod mounts at /mnt/backups.
  volumeClaim: ""

# Start a new cluster from a backup, using backup.credentialsSecret or backup.volumeClaim. Clear location afterwards.
restore:
  location: ""
  # A point in time or a revision. Default: the latest.
  at: ""
  revision: 0
  # earlier or later. Required if the users differ between the backups before and after that point.
  usersFrom: ""
  # For encrypted backups: a Secret with the age private key under the key "identity".
  identitySecret: ""
  # The replication factor. Required with more than 3 nodes.
  replicas: 0

monitoring:
  # A PodMonitor and alerting rules for the Prometheus operator.
  enabled: false
  # Labels by which your Prometheus selects both.
  labels: {}
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboard: false

auth:
  # Start a new cluster with authentication enabled, and with the user root. This does not change an existing cluster.
  enabled: false
  # A Secret with root's password, without a final newline, under the key "password". The chart's jobs log in with it.
  rootPasswordSecret: ""
  # A Secret with --initial-cluster-token under the key "token". Default: NAME.NAMESPACE, which is no secret.
  clusterTokenSecret: ""

# Flags of pontoon server, without their dashes. For example, leader-policy: spread
config: {}

# Only pods with the label pontoon-client: "true" can connect.
networkPolicy:
  enabled: true
  # A label selector for the other namespaces whose pods may be clients. Default: all.
  namespaceSelector: {}

# Keeps rollouts and scale-in from losing quorum. The policies are cluster-scoped.
admissionPolicy:
  enabled: true

# The nodes tell Kubernetes which pods hold replicas. Disable it if they cannot reach its API; then every pod counts.
publishMembers:
  enabled: true

# Each replaces the chart's security context. For OpenShift, which assigns the user and the group:
#   podSecurityContext: {runAsNonRoot: true, fsGroupChangePolicy: OnRootMismatch, seccompProfile: {type: RuntimeDefault}}
podSecurityContext: {}
securityContext: {}

# For files such as a CRL, JWT keys or a private CA. The nodes and the backup job get them.
extraVolumes: []
extraVolumeMounts: []

commonLabels: {}
extraEnv: []
nodeSelector: {}
podAnnotations: {}
podLabels: {}
priorityClassName: ""
serviceAccountName: "" # an existing account, for example with a cloud role for backups
tolerations: []
