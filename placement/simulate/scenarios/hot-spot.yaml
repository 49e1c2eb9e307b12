about: a few ranges get a lot of writes for three hours, while the load of all others drifts
nodes:
  - {count: 12, labels: [{name: zone, values: [a, b, c]}]}
ranges: {count: 1000, size: 8MiB-56MiB, writes: 0-20, reads: 0-100, drift: 0.1%}
settings: {splitSize: 64MiB, splitLoad: 10000, leaders: spread}
stopAfter: 8h
events:
  - at: 1h
    load: {ranges: 20, writes: 2000-6000, reads: 5000-15000, for: 3h}
expect: {imbalance: 10%, lostQuorum: 0, movesPerRange: 4}
