package overview

import (
	"cmp"
	"fmt"
	"slices"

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
		say("%s will transfer leadership of %s. It keeps its %s.", name, humanize.GroupedCount(h.leaders, "range"),
			replicas)
	case balancer.Leaving:
		say("%s will move its %s (%s) to other nodes, and then be removed from the cluster permanently.",
			name, replicas, humanize.Bytes(h.bytes))
	case balancer.Gone:
		say("%s (unreachable for %s) will be removed permanently and cannot rejoin. Its %s will be rebuilt from other nodes.", name, silent, replicas)
	default:
		say("%s (%v) will return to service.", name, was)
	}
	lines = append(lines, ToleranceChange(reply.FaultTolerance, reply.FaultToleranceAfter)...)
	return append(lines, s.obstacles(servedBy[state], reply)...)
}

// PauseWarnings returns a preview's sentences about the paused schedulers that a command would wait for.
func PauseWarnings(set *balancer.Settings, scheduler string) (lines []string) {
	needed := []string{scheduler}
	if scheduler == balancer.Decommission || scheduler == balancer.Repair {
		needed = append(needed, balancer.Finish)
	}
	for _, name := range needed {
		if set.Paused[name] {
			lines = append(lines, "This cannot finish while "+pausedText(name)+".")
		}
	}
	return lines
}

// obstacles says what keeps a scheduler from carrying out a command. Waits that end by themselves are left out.
func (s *State) obstacles(scheduler string, reply *pontoonpb.PlanReply) (lines []string) {
	if lines = PauseWarnings(&s.Cluster.Settings, scheduler); lines != nil {
		return lines
	}
	blocked := reply.Stuck
	if scheduler == balancer.Drain {
		blocked = slices.DeleteFunc(slices.Clone(reply.Refusals), func(r *pontoonpb.PlanStep) bool {
			return r.Scheduler != scheduler
		})
	}
	for _, r := range blocked {
		lines = append(lines, fmt.Sprintf("Range %d is blocked: %s", r.RangeId, cmp.Or(r.Reason, "it cannot move now")))
	}
	return lines
}

func pausedText(scheduler string) string {
	return fmt.Sprintf("the %s scheduler is paused: run `pontoon balance resume %[1]s`", scheduler)
}
