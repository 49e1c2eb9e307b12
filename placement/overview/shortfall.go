package overview

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/internal/space"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func (s *State) shortfallKind() *problem.Kind {
	if slices.ContainsFunc(s.Cluster.Nodes, leaving) {
		return problem.ShortfallLeaving
	}
	return problem.Shortfall
}

// lacksSpaceOutside reports whether a disk is nearly full in a failure domain that could relieve the fatal ones.
func (s *State) lacksSpaceOutside(d *pontoonpb.DomainTolerance) bool {
	for i := range s.Cluster.Nodes {
		n := &s.Cluster.Nodes[i]
		if n.Votes() && (n.Full || s.nearlyFull(i)) && !slices.Equal(d.Fatal, []string{n.Labels[d.Label]}) {
			return true
		}
	}
	return false
}

// Shortfall returns why the data would not fit after a command, with the remedy, or "" if it fits. then is the
// command's balancer.Outcome. If now is the cluster without the command, it ignores a shortfall that the command does
// not increase, so that an operator can undo its cause step by step.
func Shortfall(now, then *balancer.Cluster) string {
	after := shortfallOf(then)
	if after == nil {
		return ""
	}
	if now != nil {
		if before := shortfallOf(balancer.Outcome(now)); before != nil && after.Bytes <= before.Bytes {
			return ""
		}
	}
	return after.String() + "; " + problem.MoreDisk
}

func shortfallOf(then *balancer.Cluster) *space.Shortfall {
	var p balancer.Planner
	p.Plan(afterRuleSplits(then))
	return p.Work().Shortfall
}
