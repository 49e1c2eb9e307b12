replicaCount: 0
size: {cpu: 4, memory: 8Gi, disk: 100Gi}
pools:
  a: {replicaCount: 2, zone: a}
  b: {replicaCount: 2, zone: b}
  c: {replicaCount: 2, zone: c}
  events: {replicaCount: 3, labels: {role: events}, size: {disk: 20Gi}}
