replicaCount: 9
image: {pullSecrets: [registry]}
size: {cpu: 500m, memory: 8Gi, disk: 1Ti, storageClass: fast}
zones: {required: true, names: [a, b, c]}
trafficDistribution: PreferClose
onePodPerMachine: false
tls: {enabled: true, dnsNames: [kv.example.com], clientIssuer: {kind: ClusterIssuer, name: ca}}
backup: {location: "s3://b/p?region=eu-west-1", every: 1m, recipients: [age1a], credentialsSecret: s3}
monitoring: {enabled: true, labels: {release: prometheus}, dashboard: true}
auth: {rootPasswordSecret: root}
config: {leader-policy: spread, quota-backend-bytes: 8589934592}
extraEnv: [{name: AWS_REGION, value: eu-west-1}]
nodeSelector: {pool: storage}
podAnnotations: {team: platform}
commonLabels: {cost: storage}
podLabels: {tier: data}
priorityClassName: critical
serviceAccountName: backups
tolerations: [{key: dedicated, operator: Exists}]
