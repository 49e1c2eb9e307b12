about: n7 to n9 have a quarter of the others' CPUs; after 20 minutes, the load rises beyond what their share lets them serve
nodes:
  - {count: 6, cpus: 4, capacity: 256GiB, labels: [{name: zone, values: [a, b, c]}]}
  - {count: 3, cpus: 1, capacity: 256GiB, labels: [{name: zone, values: [a, b, c]}]}
data:
  - {prefix: /files/, directories: 150, size: 120MiB-220MiB, valueSize: 200, writes: 200, reads: 100}
settings: {leaders: auto}
duration: 2h
workload:
  - {at: 20m, factor: 4}
expect: {copiedPerDay: 2, saturated: 10%, lostQuorum: 0}
