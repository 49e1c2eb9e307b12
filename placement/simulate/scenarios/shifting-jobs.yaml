about: jobs come and go in a metadata store, and each needs about half of a node
nodes:
  - {count: 9, cpus: 1, capacity: 256GiB, labels: [{name: zone, values: [a, b, c]}]}
data:
  - {prefix: /files/, directories: 150, size: 120MiB-220MiB, valueSize: 200, writes: 33, reads: 167}
settings: {leaders: auto}
bandwidth: 32MiB
warmup: 1h
duration: 3h
workload:
  - {every: 2m, random: true, for: 1m-10m, directories: 4, writes: 2500, reads: 12500}
expect: {copiedPerDay: 3, saturated: 10%, lostQuorum: 0}
