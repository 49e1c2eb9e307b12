about: a fifth of the data grows tenfold and is deleted again, so that ranges are split and merged
nodes:
  - {count: 12, labels: [{name: zone, values: [a, b, c, d]}]}
ranges: {count: 1000, size: 20MiB-40MiB, writes: 0-20, reads: 0-100}
settings: {splitSize: 64MiB, leaders: spread}
events:
  - at: 10m
    grow: {ranges: 20%, size: 200MiB-400MiB}
  - at: 3h
    grow: {ranges: 70%, size: 0KiB-512KiB}
expect: {imbalance: 10%, lostQuorum: 0, ranges: 500-1000}
