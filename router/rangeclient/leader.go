package rangeclient

import (
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Leader returns the range that holds an addressed key and the node that probably leads it, or 0 if this node
// does not know that. It asks no other node.
func (c *Client) Leader(key []byte) (span ids.Span, leader ids.NodeID) {
	r := c.cache.lookup(key)
	if r == nil {
		return span, 0
	}
	if l := r.leader.Load(); l != 0 {
		return r.desc.Span, ids.NodeID(l)
	}
	if r.local {
		if st, ok := c.ranges.Status(r.desc.ID); ok {
			return r.desc.Span, st.Leader
		}
	}
	return r.desc.Span, 0
}

// Avoid names the slow nodes that lead nothing, replacing the previous ones. The cache forgets that they led.
// Otherwise the first request to each of their former ranges would wait for their redirect.
func (c *Client) Avoid(nodes []ids.NodeID) {
	c.avoided.Store(&nodes)
	for _, n := range nodes {
		for _, r := range *c.cache.table.Load() {
			r.leader.CompareAndSwap(uint64(n), 0)
		}
	}
}

// guessLeader returns one replica of a range after the other, by attempt. The first round skips avoided
// nodes.
func (c *Client) guessLeader(r *Route, attempt int) ids.NodeID {
	replicas := r.desc.Replicas
	if avoided := c.avoided.Load(); avoided != nil && attempt < len(replicas) {
		for i := range replicas {
			if n := replicas[(attempt+i)%len(replicas)].Node; !slices.Contains(*avoided, n) {
				return n
			}
		}
	}
	return replicas[attempt%len(replicas)].Node
}
