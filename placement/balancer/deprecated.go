package balancer

import "github.com/pontoon-kv/pontoon/proto/ids"

// Heir returns a node that could take over a range's leadership now.
//
// Deprecated: use TransferTarget.
func (c *Cluster) Heir(r *Range) ids.NodeID { return c.TransferTarget(r) }
