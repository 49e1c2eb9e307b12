about: one range saturates three small nodes, nine more join, and two hours later the load ends
nodes:
  - {count: 3, cpus: 0.1}
ranges: {count: 1, size: 32MiB}
settings: {leaders: auto}
planEvery: 1s
events:
  - {at: 1m, load: {ranges: 1, writes: 9000, for: 2h}}
  - {at: 10m, add: {count: 9, cpus: 0.1}}
expect: {ranges: 1-3, lostQuorum: 0}
