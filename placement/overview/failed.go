package overview

import (
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/inventory"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// failedReplicas counts a node's failed replicas of one kind, and lists the first few.
type failedReplicas struct {
	ranges     []uint64
	total      int
	since      time.Duration
	lacksBytes uint64 // the most that one of them lacks
	holdQuorum bool   // some range would have quorum with them
}

func (h *holding) addFailure(id ids.RangeID, f inventory.Failure) {
	of := &h.missing
	if f.LacksBytes > 0 {
		of = &h.cramped
	} else if f.Stopped {
		of = &h.stopped
	}
	if of.total++; of.total <= rangesNamed {
		of.ranges = append(of.ranges, uint64(id))
	}
	of.since = max(of.since, f.For)
	of.lacksBytes = max(of.lacksBytes, f.LacksBytes)
}

// noteLostForSpace reports whether a range that has lost quorum would have it if its replicas had space for their
// snapshots, and marks their nodes.
func (j *judge) noteLostForSpace(r *balancer.Range) bool {
	lacksSpace := func(f inventory.Failure) bool { return f.LacksBytes > 0 }
	withSpace := *r
	withSpace.Failed = slices.DeleteFunc(slices.Clone(r.Failed), lacksSpace)
	if j.spare(&withSpace) < 0 {
		return false
	}
	for _, f := range r.Failed {
		if n := j.nodes[f.Node]; n != nil && lacksSpace(f) {
			n.cramped.holdQuorum = true
		}
	}
	return true
}

// cramped adds the problem of a node's replicas that have no space for their snapshots.
func (p *problems) cramped(node ids.NodeID) {
	of := p.held[node].cramped
	if of.total == 0 {
		return
	}
	kind := problem.ReplicaNoSpace
	if of.holdQuorum {
		kind = problem.ReplicaNoSpaceNeeded
	} else if p.Cluster.Settings.Paused[balancer.Repair] {
		kind = problem.ReplicaNoSpacePaused
	}
	name := p.name(node)
	enough := of.lacksBytes + of.lacksBytes/16 // it is printed rounded, possibly down
	text := fmt.Sprintf("%s has too little disk space to catch up on %s (%s)",
		name, humanize.GroupedCount(of.total, "range"), some(of.ranges, of.total))
	p.addOf(kind.On(node, text, "SIZE", humanize.Bytes(enough), "NODE", name), of.ranges, of.total, of.since)
}

// failed adds the problems of a node's stopped and missing replicas.
func (p *problems) failed(node ids.NodeID) {
	add := func(kind *problem.Kind, what string, of failedReplicas) {
		if of.total == 0 {
			return
		}
		ranges := "range"
		if of.total > 1 {
			ranges = "ranges"
		}
		m := kind.On(node, fmt.Sprintf("%s has %s: %s %s", p.name(node), humanize.GroupedCount(of.total, what), ranges, some(of.ranges, of.total)))
		if p.Cluster.Settings.Paused[balancer.Repair] {
			m.Remedy = problem.RepairPaused.Remedy
		}
		p.addOf(m, of.ranges, of.total, of.since)
	}
	add(problem.ReplicaStopped, "stopped replica", p.held[node].stopped)
	add(problem.ReplicaMissing, "missing replica", p.held[node].missing)
}
