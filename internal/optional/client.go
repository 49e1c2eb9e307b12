package optional

import "github.com/pontoon-kv/pontoon/proto/ids"

// Avoider is an agent.RangeClient that can route around the nodes whose leaders were evicted.
type Avoider interface{ Avoid(nodes []ids.NodeID) }
