about: for an hour, one node cannot lead all ranges; before and afterwards it can
nodes:
  - {count: 9, cpus: 2}
ranges: {count: 540, size: 8MiB, writes: 10-30}
settings: {leaders: auto, paused: [split, merge]}
planEvery: 1s
calmFor: 70m
events:
  - at: 10m
    load: {ranges: 540, writes: 200-400, for: 1h}
expect: {leaderPolicies: 2, stepsAtOnce: 16, lostQuorum: 0}
