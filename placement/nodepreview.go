package placement

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// relabeled returns a node as a change of its labels would leave it.
func (s *Service) relabeled(set *pontoonpb.SetNodeState) (catalog.Node, error) {
	if !s.leads() { // a follower may not know yet that the upgrade is finished
		return catalog.Node{}, s.notLeader()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.catalog.Relabeled(ids.NodeID(set.GetNode()), set.GetLabels())
}

// previewLabels says what other labels of a node would change.
func (s *Service) previewLabels(set *pontoonpb.SetNodeState) (*pontoonpb.PlanReply, error) {
	n, err := s.relabeled(set)
	if err != nil {
		return nil, err
	}
	c := s.cluster()
	now := overview.FaultTolerance(c)
	if node := nodeOf(c, n.ID); node != nil {
		node.Labels = n.Labels
	}
	then := balancer.Outcome(c)
	copies := 0
	for i := range then.Ranges {
		for _, node := range votersOf(then.Ranges[i].Desc) {
			if _, had := c.Ranges[i].Desc.On(node); !had {
				copies++
			}
		}
	}
	return nodePreview(now, then, fmt.Sprintf("Replicas that have to move with these labels: %s.", humanize.Number(copies))), nil
}

// previewDecommission says what it would change to remove several nodes together. Each alone may be harmless.
func (s *Service) previewDecommission(set *pontoonpb.SetNodeState) (*pontoonpb.PlanReply, error) {
	if !s.leads() {
		return nil, s.notLeader()
	}
	nodes, state := append([]uint64{set.GetNode()}, set.GetOthers()...), balancer.NodeState(set.GetState())
	what := "%s will move their %s (%s) to other nodes, and then be removed from the cluster permanently."
	switch state {
	case balancer.Leaving:
	case balancer.Gone:
		what = "%s will be removed permanently and cannot rejoin. Their %s (%s) will be rebuilt from other nodes."
	default:
		return nil, status.Error(codes.InvalidArgument, "pontoon: invalid request: only a removal can name several nodes")
	}
	c := s.cluster()
	now := overview.FaultTolerance(c)
	var names []string
	for _, id := range nodes {
		n := nodeOf(c, ids.NodeID(id))
		if n == nil {
			return nil, rpctypes.ErrGRPCMemberNotFound
		}
		n.State, names = max(n.State, state), append(names, n.Name)
	}
	replicas, bytes := 0, uint64(0)
	for i := range c.Ranges {
		for _, rep := range c.Ranges[i].Desc.Replicas {
			if slices.Contains(nodes, uint64(rep.Node)) {
				replicas, bytes = replicas+1, bytes+c.Ranges[i].Bytes
			}
		}
	}
	then := balancer.Outcome(c)
	out := nodePreview(now, then, fmt.Sprintf(what,
		strings.Join(names, ", "), humanize.GroupedCount(replicas, "replica"), humanize.Bytes(bytes)))
	if state == balancer.Gone {
		return out, nil
	}
	out.Says = append(out.Says, overview.PauseWarnings(&c.Settings, balancer.Decommission)...)
	for _, id := range nodes {
		if out.Stuck = stuck(then, ids.NodeID(id)); len(out.Stuck) > 0 {
			break
		}
	}
	return out, nil
}

func nodePreview(now *pontoonpb.FaultTolerance, then *balancer.Cluster, what string) *pontoonpb.PlanReply {
	after := overview.ForecastTolerance(then)
	return &pontoonpb.PlanReply{
		Tolerance: now.GetNodes(), ToleranceAfter: after.GetNodes(), FaultTolerance: now, FaultToleranceAfter: after,
		Says: slices.Concat([]string{what}, overview.ToleranceChange(now, after), overview.RuleWarnings(then)),
	}
}
