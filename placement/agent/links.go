package agent

import (
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// measurements adds to a report what placement needs to find failed replicas, broken links, and slow or saturated nodes.
func (a *Agent) measurements(m *pontoonpb.NodeReport) {
	m.Failed = a.deps.Failed()
	m.Problems = a.deps.Problems()
	m.Links = a.deps.Links()
	m.SyncUs = a.deps.SyncLatency().Microseconds()
	a.disk.report(m, a.engine.IO.Health())
	if a.engine.IO.Cold() {
		m.Disk.Busy = diskread.Utilization(m.Disk.Ops, time.Duration(m.Disk.ReadUs)*time.Microsecond)
	}
	m.QueueUs = a.deps.QueueWait().Microseconds()
	if a.deps.MachineBusy != nil {
		m.MachineBusy = a.deps.MachineBusy()
	}
}

// takeVerdicts applies what the placement leader has concluded from the measurements of all nodes.
func (a *Agent) takeVerdicts(reply *pontoonpb.PlacementReply) {
	a.unreachable.Store(&reply.Unreachable)
	a.features.Store(&reply.Features)
	if reply.ProbeDisk {
		a.disk.requestProbes()
	}
	var evicted []ids.NodeID
	for _, n := range reply.Evicted {
		evicted = append(evicted, ids.NodeID(n))
	}
	a.client.Avoid(evicted)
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
