package overview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/overview/nodestate"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// servedBy lists the schedulers that carry out each node state.
var servedBy = map[balancer.NodeState]string{
	balancer.Draining: balancer.Drain, balancer.Leaving: balancer.Decommission,
	balancer.Gone: balancer.Repair,
}

// Named returns the nodes whose state a preview changes.
func Named(want *pontoonpb.SetNodeState) (nodes []ids.NodeID) {
	if want == nil {
		return nil
	}
	for _, id := range append([]uint64{want.Node}, want.Others...) {
		nodes = append(nodes, ids.NodeID(id))
	}
	return nodes
}

// Unreplaced counts the replicas of leaving or removed nodes for which no other node gets a new one.
type Unreplaced struct {
	Dropped int // their ranges continue with fewer replicas
	Blocked int // their ranges cannot change, for lack of a quorum or of a target
}

// CountUnreplaced compares the replicas on some nodes with their fate in then, which is a balancer.Outcome of now.
func CountUnreplaced(now, then *balancer.Cluster, nodes []ids.NodeID) (count Unreplaced) {
	for i := range now.Ranges {
		before, after := now.Ranges[i].Desc, then.Ranges[i].Desc
		var gone, added int
		for _, r := range before.Replicas {
			if !slices.Contains(nodes, r.Node) {
				continue
			}
			if _, stays := after.On(r.Node); stays {
				count.Blocked++
			} else {
				gone++
			}
		}
		for _, r := range after.Replicas {
			old, existed := before.On(r.Node)
			promoted := old.Learner && !r.Learner
			added += b2i(!existed || promoted)
		}
		count.Dropped += max(gone-added, 0)
	}
	return count
}

// Supposed describes the effects of changing the state of some nodes, for a preview. reply has the fault tolerance and
// the refusals of the plan that assumes the new state.
func Supposed(s *State, want *pontoonpb.SetNodeState, unreplaced Unreplaced, reply *pontoonpb.PlanReply) (lines []string) {
	var (
		names  []string
		held   holding
		was    balancer.NodeState
		silent time.Duration
	)
	nodes, state := Named(want), balancer.NodeState(want.State)
	for i := range s.Cluster.Nodes {
		if n := &s.Cluster.Nodes[i]; slices.Contains(nodes, n.ID) {
			h := s.view().held[n.ID]
			held.replicas, held.leaders, held.bytes = held.replicas+h.replicas, held.leaders+h.leaders, held.bytes+h.bytes
			names, was, silent = append(names, s.name(n.ID)), n.State, s.Nodes[i].Silent
		}
	}
	name, replicas, several := strings.Join(names, ", "), humanize.GroupedCount(held.replicas, "replica"), len(names) > 1
	their := "its"
	if several {
		their = "their"
	}
	say := func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }
	switch {
	case state == balancer.Draining:
		say("%s will transfer leadership of %s. It keeps its %s.", name, humanize.GroupedCount(held.leaders, "range"), replicas)
	case state == balancer.Leaving && unreplaced.Dropped > 0:
		moving := max(held.replicas-unreplaced.Dropped, 0)
		say("%s will be removed from the cluster permanently. Of %s %s (%s), %s will move to other nodes, and %s will be dropped.",
			name, their, replicas, humanize.Bytes(held.bytes), numberOrNone(moving), humanize.Number(unreplaced.Dropped))
	case state == balancer.Leaving:
		say("%s will move %s %s (%s) to other nodes, and then be removed from the cluster permanently.",
			name, their, replicas, humanize.Bytes(held.bytes))
	case state == balancer.Gone:
		if !several {
			name += " (unreachable for " + humanize.Duration(silent) + ")"
		}
		rebuilt := max(held.replicas-unreplaced.Dropped-unreplaced.Blocked, 0)
		say("%s will be removed permanently and cannot rejoin. Of %s %s, %s will be rebuilt on other nodes.",
			name, their, replicas, numberOrNone(rebuilt))
	default:
		say("%s (%v) will return to service.", name, nodestate.Of(pontoonpb.NodeState(was), true, uint32(held.leaders)))
	}
	if state == balancer.Draining {
		lines = append(lines, s.whileStopped(ids.NodeID(want.Node))...)
	} else {
		lines = append(lines, ToleranceChange(reply.FaultTolerance, reply.FaultToleranceAfter)...)
	}
	lines = append(lines, s.placementShrinks(nodes, state)...)
	return append(lines, s.obstacles(servedBy[state], reply)...)
}

func numberOrNone(n int) string {
	if n == 0 {
		return "none"
	}
	return humanize.Number(n)
}

// placementShrinks says so if the placement group loses voters when some nodes get a state. It keeps an odd number, so
// it may also leave a node that stays.
func (s *State) placementShrinks(nodes []ids.NodeID, state balancer.NodeState) []string {
	then := *s.Cluster
	then.Nodes = slices.Clone(then.Nodes)
	for i := range then.Nodes {
		if n := &then.Nodes[i]; slices.Contains(nodes, n.ID) {
			n.State = state
		}
	}
	_, before := s.Cluster.Voters()
	_, after := then.Voters()
	if after >= before {
		return nil
	}
	return []string{fmt.Sprintf("The placement group will shrink from %d voters to %d.", before, after)}
}

// whileStopped previews the stop that follows a drain. The drain itself does not change the fault tolerance.
func (s *State) whileStopped(node ids.NodeID) []string {
	then, when := *s.Cluster, "while "+s.name(node)+" is stopped"
	then.Nodes = slices.Clone(then.Nodes)
	for i := range then.Nodes {
		n := &then.Nodes[i]
		n.Live = n.Live && n.ID != node
	}
	return overallChange(s.view().tolerance, overallTolerance(&then), when)
}

// pauseWarnings returns a preview's sentences about the paused schedulers that a command would wait for.
func pauseWarnings(set *balancer.Settings, scheduler string) (lines []string) {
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

// obstacles describes what keeps a scheduler from carrying out a command. It omits steps that are only queued.
func (s *State) obstacles(scheduler string, reply *pontoonpb.PlanReply) (lines []string) {
	if lines = pauseWarnings(&s.Cluster.Settings, scheduler); lines != nil {
		return lines
	}
	if reply.Shortfall != "" && scheduler != balancer.Drain {
		return []string{"Warning: " + reply.Shortfall + "."}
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
