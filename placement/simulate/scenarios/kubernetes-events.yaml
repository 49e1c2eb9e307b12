about: Kubernetes' Events move to three replicas on nodes of their own, and everything else grows to five
nodes:
  - {count: 9, labels: [{name: zone, values: [a, b, c]}]}
  - {count: 6, empty: true, labels: [{name: zone, values: [a, b, c]}, {name: role, values: [events]}]}
ranges: {count: 300, size: 40MiB-120MiB, writes: 0-20, reads: 0-100}
prefixes: {/registry/events/: 60}
rules:
  - {prefix: /registry/events/, replicas: 3, require: [role=events]}
  - {prefix: "", replicas: 5, forbid: [role=events]}
events:
  - {at: 30m, lose: {nodes: 1, where: {role: events}}}
expect: {lostQuorum: 0, within: 15m}
