# The manual's page docs/deploy/kubernetes.md explains these values. All objects are named after the release.

# The number of nodes, at least 3. Lowering it decommissions the last nodes before their pods are deleted.
replicaCount: 3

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
  # Leave a pod pending rather than make the zones uneven. Machines need the label topology.kubernetes.io/zone.
  required: false
  # Use only these zones.
  names: []

# Set to false only for a test cluster with fewer machines than pods.
onePodPerMachine: true

tls:
  # Mutual TLS for clients and peers. Choose it at installation.
  enabled: false
  # Issue the certificates with cert-manager. Otherwise, create the Secrets RELEASE-clients and RELEASE-peers.
  certManager: true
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

monitoring:
  # A PodMonitor and alerting rules for the Prometheus operator.
  enabled: false
  # Labels by which your Prometheus selects both.
  labels: {}
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboard: false

auth:
  # Once authentication is enabled: a Secret with root's password under the key "password", for the chart's jobs.
  rootPasswordSecret: ""

# Flags of pontoon server, without their dashes. For example, leader-policy: spread
config: {}

# Only pods with the label pontoon-client: "true" can connect.
networkPolicy:
  enabled: true

# Keeps rollouts and scale-in from losing quorum. It is cluster-scoped.
admissionPolicy:
  enabled: true

extraEnv: []
nodeSelector: {}
podAnnotations: {}
priorityClassName: ""
serviceAccountName: "" # an existing account, for example with a cloud role for backups
tolerations: []
