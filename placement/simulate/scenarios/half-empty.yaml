about: half of the nodes are new and empty
nodes:
  - {count: 30, labels: [{name: zone, values: [a, b, c, d, e]}]}
  - {count: 30, labels: [{name: zone, values: [a, b, c, d, e]}], empty: true}
ranges: {count: 6000, size: 8MiB-56MiB, writes: 0-2, reads: 0-10}
settings: {splitSize: 64MiB, leaders: spread}
expect: {imbalance: 5%, fatalPairs: 8%, movesPerRange: 3, lostQuorum: 0}
