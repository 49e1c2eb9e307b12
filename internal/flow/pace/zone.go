package pace

import "github.com/pontoon-kv/pontoon/proto/ids"

// SetNear replaces the set of nodes that are in this node's zone.
func (m *Meter) SetNear(nodes ...ids.NodeID) {
	near := make(map[ids.NodeID]bool, len(nodes))
	for _, n := range nodes {
		near[n] = true
	}
	m.near.Store(&near)
}

// Near reports whether a node is in this node's zone. It takes no lock. Zones come from labels rather than from round
// trips, because traffic between zones is billed however fast it is. Without labels, no node is near.
func (m *Meter) Near(node ids.NodeID) bool {
	if m == nil {
		return false
	}
	near := m.near.Load()
	return near != nil && (*near)[node]
}
