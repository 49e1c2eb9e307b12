about: one of four zones fails for an hour, and its nodes come back
nodes:
  - {count: 24, labels: [{name: zone, values: [a, b, c, d]}]}
ranges: {count: 3000, size: 8MiB-56MiB, writes: 0-2, reads: 0-10}
settings: {splitSize: 64MiB, leaders: spread}
events:
  - at: 10m
    lose: {where: {zone: b}, for: 1h}
expect: {imbalance: 5%, fatalPairs: 25%, lostQuorum: 0}
