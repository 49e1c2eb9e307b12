package overview

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// servedBy has the schedulers that carry out what an operator wants of a node.
var servedBy = map[balancer.NodeState]string{
	balancer.Draining: balancer.Drain, balancer.Leaving: balancer.Decommission,
	balancer.Gone: balancer.Repair,
}

// Supposed says in sentences what another state of a node would change. reply has the tolerance and the
// refusals of the plan with that state.
func Supposed(s *State, want *pontoonpb.SetNodeState, reply *pontoonpb.PlanReply) (lines []string) {
	id, state := ids.NodeID(want.Node), balancer.NodeState(want.State)
	h := s.view().held[id]
	if h == nil {
		return nil // there is no such node
	}
	name, replicas := s.name(id), humanize.GroupedCount(h.replicas, "replica")
	var silent string
	was := balancer.Up
	for i := range s.Cluster.Nodes {
		if n := &s.Cluster.Nodes[i]; n.ID == id {
			was, silent = n.State, humanize.Duration(s.Nodes[i].Silent)
		}
	}
	say := func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }
	switch state {
	case balancer.Draining:
		say("%s will hand over what it leads, %s. What it has, %s, stays.", name, humanize.GroupedCount(h.leaders, "range"),
			replicas)
	case balancer.Leaving:
		say("What %s has, %s with %s, is to move to other nodes. Then it is out of the cluster for good.",
			name, replicas, humanize.Bytes(h.bytes))
	case balancer.Gone:
		say("%s, silent for %s, is to be given up: what it had, %s, is replaced from others, "+
			"and it is never let in again.", name, silent, replicas)
	default:
		say("%s, which is %v, is to be back in service.", name, was)
	}
	say("Failures that every range survives: %d now, %d afterwards.", reply.Tolerance, reply.ToleranceAfter)
	for _, r := range reply.Refusals {
		if r.Scheduler == servedBy[state] {
			say("In the way, for range %d: %s", r.RangeId, r.Reason)
		}
	}
	return lines
}
