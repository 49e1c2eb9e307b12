about: three nodes with colocated leaders grow to twenty-one, and one of them is lost later
nodes:
  - {count: 3}
ranges: {count: 300, size: 8MiB-56MiB}
settings: {splitSize: 64MiB}
events:
  - {at: 1m, add: {count: 18}}
  - {at: 4m, lose: {nodes: 1}}
expect: {imbalance: 5%, fatalPairs: 25%, lostQuorum: 0, within: 8m}
