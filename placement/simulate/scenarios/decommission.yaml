about: twelve new nodes with larger disks take the places of twelve old ones
nodes:
  - {count: 24, capacity: 256GiB, labels: [{name: zone, values: [a, b, c]}, {name: disk, values: [small]}]}
ranges: {count: 3000, size: 8MiB-56MiB, writes: 0-2, reads: 0-10}
settings: {splitSize: 64MiB, leaders: spread}
events:
  - at: 5m
    add: {count: 12, capacity: 512GiB, labels: [{name: zone, values: [a, b, c]}]}
  - {at: 1h, decommission: {nodes: 4, where: {zone: a, disk: small}}}
  - {at: 1h, decommission: {nodes: 4, where: {zone: b, disk: small}}}
  - {at: 1h, decommission: {nodes: 4, where: {zone: c, disk: small}}}
expect: {lostQuorum: 0, imbalance: 5%}
