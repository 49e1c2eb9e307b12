package overview

import (
	"cmp"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func isDown(n balancer.Node) bool { return !n.Live && n.State != balancer.Gone }

// downRemedy says how to bring the unreachable nodes back. A restart does not help those that their peers refuse.
func (v *view) downRemedy() string {
	var refused []string
	down := 0
	for _, n := range v.Cluster.Nodes {
		if isDown(n) && down < nodesNamed {
			down++
			own := &pontoonpb.Problem{Node: uint64(n.ID)}
			if v.explainUnreachable(own); own.Remedy != "" {
				refused = append(refused, v.name(n.ID))
			}
		}
	}
	switch len(refused) {
	case 0:
		return problem.Restart
	case down:
		return "follow the remedy for " + listed(refused)
	}
	return "follow the remedy for " + listed(refused) + ", and restart the other unreachable nodes"
}

// quorumRemedy says how to restore the ranges that have lost quorum. A recovery skips those whose nodes are reachable.
func (v *view) quorumRemedy() string {
	freeSpace := problem.NoQuorumForSpace.Remedy
	recovery := problem.NoQuorum.RemedyWith(problem.Restart, v.downRemedy())
	switch {
	case v.lostForSpace == 0:
		return recovery
	case v.lostForSpace < v.of[lost].total:
		return freeSpace + ", and " + recovery
	case slices.ContainsFunc(v.Cluster.Nodes, isDown):
		return freeSpace + ", or " + v.downRemedy()
	}
	return freeSpace
}

// repairRemedy says what an operator must do before under-replicated ranges can be repaired, or returns "".
func (v *view) repairRemedy() string {
	switch {
	case v.Leader == 0 || v.of[few].total == 0:
		return ""
	case v.Cluster.Settings.Paused[balancer.Repair]:
		return problem.RepairPaused.Remedy
	case v.withheld > 0:
		return problem.RepairExcluded.Remedy
	case v.cannotGrow > 0:
		return problem.RepairNoHost.Remedy
	}
	return ""
}

// replicasRemedy returns the remedy for missing replicas. They are also missing while a cluster grows, with all nodes up.
func (v *view) replicasRemedy() string {
	if slices.ContainsFunc(v.Cluster.Nodes, isDown) {
		return v.downRemedy()
	}
	return cmp.Or(v.repairRemedy(), problem.NoMarginInRepair.Remedy)
}

// applyOutageRemedy replaces the remedies of an outage that the identity check has caused.
func applyOutageRemedy(all []*pontoonpb.Problem) {
	outage := func(p *pontoonpb.Problem) bool {
		return p.Kind == problem.NoQuorum.Name || p.Kind == problem.NoLeader.Name
	}
	cause := slices.IndexFunc(all, func(p *pontoonpb.Problem) bool { return problem.OutageRemedy(p.Kind) != "" })
	if cause < 0 || !slices.ContainsFunc(all, outage) {
		return
	}
	remedy := problem.OutageRemedy(all[cause].Kind)
	for _, p := range all {
		if outage(p) || p.Kind == problem.NodeSilent.Name || p.Kind == problem.NoMargin.Name || p.Kind == problem.OldDisk.Name {
			p.Remedy, remedy = remedy, "see above"
		}
	}
}
