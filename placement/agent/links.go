package agent

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// measurements adds to a report what placement needs to find broken links and slow nodes.
func (a *Agent) measurements(m *pontoonpb.NodeReport) {
	if a.deps.Links != nil {
		m.Links = a.deps.Links()
	}
	if a.deps.SyncLatency != nil {
		m.SyncUs = a.deps.SyncLatency().Microseconds()
	}
}

// ReachesLeaders returns an error if ranges are led by a live node that this one cannot reach, even through a
// relay. Requests for these ranges fail here and succeed on other nodes.
func (a *Agent) ReachesLeaders() error {
	if nodes := a.unreachable.Load(); nodes != nil {
		for _, n := range *nodes {
			if !a.peers.Alive(ids.NodeID(n)) {
				return fmt.Errorf("node %v leads ranges and is unreachable from this node", ids.NodeID(n))
			}
		}
	}
	return nil
}
