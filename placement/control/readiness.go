package control

import (
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// repairsFor returns the repairs that a starting node waits for before it reports that it is ready.
func (s *reports) repairsFor(c balancer.Cluster, node ids.NodeID, joined bool) *pontoonpb.Repairs {
	live := 0
	c.Nodes = slices.Clone(c.Nodes)
	for i := range c.Nodes {
		switch n := &c.Nodes[i]; {
		case n.Live && n.State != balancer.Gone:
			live++
		case joined || n.State == balancer.Leaving: // count the repairs that start unless the node returns
			n.Silent = max(n.Silent, c.Settings.Effective().RepairAfter)
		}
	}
	active, blocked := balancer.Repairs(&c)
	out := &pontoonpb.Repairs{Active: uint32(active), Blocked: uint32(blocked)}

	s.mu.Lock()
	defer s.mu.Unlock()
	for _, n := range s.nodes {
		for _, snapshot := range n.report.GetSnapshots() {
			out.SentBytes += snapshot.GetDoneBytes()
		}
	}
	maps.DeleteFunc(s.unready, func(id ids.NodeID, asked time.Duration) bool { return id == node || c.Now-asked >= silentAfter })
	switch {
	case active == 0 || s.unready == nil:
	case !joined && 2*(len(s.unready)+1) > live:
		// After a full restart, a load balancer would have no node until the repair ends. The nodes that already
		// wait are enough to hold up a rollout.
		out.Active, out.Blocked = 0, 0
	default:
		s.unready[node] = c.Now
	}
	return out
}
