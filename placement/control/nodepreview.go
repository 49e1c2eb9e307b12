package control

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// relabeled returns a node's record with a change of its labels applied.
func (s *Service) relabeled(set *pontoonpb.SetNodeState) (catalog.Node, error) {
	if !s.replica.Leads() { // a follower's catalog may be stale
		return catalog.Node{}, s.replica.NotLeader()
	}
	return s.replica.Catalog().Relabeled(ids.NodeID(set.GetNode()), set.GetLabels())
}

// previewLabels reports the effects that a change of a node's labels would have.
func (s *Service) previewLabels(set *pontoonpb.SetNodeState) (*pontoonpb.PlanReply, error) {
	n, err := s.relabeled(set)
	if err != nil {
		return nil, err
	}
	c := s.cluster()
	now := overview.FaultTolerance(c)
	without := balancer.Outcome(c)
	due := copiesUntil(without, c)
	if node := nodeOf(c, n.ID); node != nil {
		node.Labels = n.Labels
	}
	then := balancer.Outcome(c)
	after := overview.ForecastTolerance(then)
	moves := "Replicas that have to move with these labels: 0."
	if copies := copiesUntil(then, c) - due; copies > 0 {
		moves = "Replicas that have to move with these labels: " + humanize.Number(copies) + ". Rebalancing may move more."
	}
	out := &pontoonpb.PlanReply{
		Tolerance: now.GetNodes(), ToleranceAfter: after.GetNodes(), FaultTolerance: now, FaultToleranceAfter: after,
		Says: slices.Concat([]string{moves}, overview.ToleranceChange(now, after), overview.RuleWarnings(then)),
	}
	if out.Shortfall = overview.Shortfall(without, then); out.Shortfall != "" {
		out.Says = append(out.Says, "Warning: "+out.Shortfall+".")
	}
	return out, nil
}

// copiesUntil returns how many replicas must be copied to get from the snapshot now to the forecast then.
func copiesUntil(then, now *balancer.Cluster) (copies int) {
	for i := range then.Ranges {
		copies += overview.VotersBeyond(then.Ranges[i].Desc, now.Ranges[i].Desc)
	}
	return copies
}
