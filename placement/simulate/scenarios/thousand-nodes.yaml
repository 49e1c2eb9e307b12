about: a thousand nodes, a million ranges; half of the nodes are empty, and later fifty fail
planEvery: 20s
nodes:
  - {count: 500, labels: [{name: zone, values: [a, b, c, d, e]}]}
  - {count: 500, labels: [{name: zone, values: [a, b, c, d, e]}], empty: true}
ranges: {count: 1000000, size: 8MiB-56MiB, writes: 0-2, reads: 0-10}
settings: {splitSize: 64MiB, leaders: spread, movesPerNode: 64, stepsMax: 100000}
events:
  - at: 90m
    lose: {nodes: 50, where: {zone: b}}
expect: {imbalance: 5%, fatalPairs: 1%, movesPerRange: 3, lostQuorum: 0, planTime: 1s}
