about: a third of the nodes have a quarter of the CPUs, and other work slows a large node for an hour
nodes:
  - {count: 6, cpus: 4, capacity: 256GiB, labels: [{name: zone, values: [a, b, c]}, {name: size, values: [large]}]}
  - {count: 3, cpus: 1, capacity: 256GiB, labels: [{name: zone, values: [a, b, c]}]}
data:
  - {prefix: /files/, directories: 150, size: 120MiB-220MiB, valueSize: 200, writes: 200, reads: 1000}
settings: {leaders: auto}
duration: 2h
events:
  - {at: 30m, busy: {nodes: 1, where: {size: large}, cpus: 2, for: 1h}}
expect: {copiedPerDay: 2, saturated: 10%, lostQuorum: 0}
