package placement

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// retirement is the last stage of a decommission: the leader copies the audit files of a node that has no replicas
// left, and then removes it. If the leader is leaving too, it still has its replica of this group. So its own turn
// comes later, and the next leader gets the files of both.
type retirement struct {
	copying atomic.Bool           // a goroutine is in inheritAndRemove
	failed  atomic.Pointer[error] // see RetirementErr
}

// RetirementErr returns why this leader has failed to copy the audit files of a leaving node, or nil.
func (s *Service) RetirementErr() error {
	if err := s.retirement.failed.Load(); err != nil && s.leads() {
		return *err
	}
	return nil
}

// retire removes the nodes that are leaving and have no replicas left. It does not block.
func (s *Service) retire(ctx context.Context, c *balancer.Cluster) {
	// A silent node may only be restarting, and has the only copy of its records.
	lostAfter := max(c.Settings.Effective().RepairAfter, balancer.LeftAfter)
	var live []balancer.Node
	for _, n := range emptied(c) {
		switch {
		case n.Expected:
			s.remove(n)
		case !n.Live && n.Silent >= lostAfter:
			s.log.Warn("failed to copy the audit files of an unreachable node; they remain only in its data directory",
				zap.Stringer("node", n.ID), zap.String("name", n.Name))
			s.remove(n)
		default:
			live = append(live, n)
		}
	}
	if len(live) == 0 {
		s.retirement.failed.Store(nil)
		return
	}
	if s.retirement.copying.CompareAndSwap(false, true) {
		s.steps.Go(func() {
			defer s.retirement.copying.Store(false)
			s.inheritAndRemove(ctx, live)
		})
	}
}

// emptied returns the nodes that are leaving and have no replicas left.
func emptied(c *balancer.Cluster) (nodes []balancer.Node) {
	if !slices.ContainsFunc(c.Nodes, func(n balancer.Node) bool { return n.State == balancer.Leaving }) {
		return nil
	}
	holds := holders(c)
	for _, n := range c.Nodes {
		if n.State == balancer.Leaving && !holds[n.ID] {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// inheritAndRemove removes the nodes whose audit files it can copy. The next plan retries the others.
func (s *Service) inheritAndRemove(ctx context.Context, nodes []balancer.Node) {
	var failed error
	for _, n := range nodes {
		if err := s.cfg.InheritAudit(ctx, n.ID); err != nil {
			failed = cmp.Or(failed, fmt.Errorf("%s: %w", n.Name, err))
			continue
		}
		if s.stillEmptied(n.ID) {
			s.remove(n)
		}
	}
	s.retirement.failed.Store(&failed)
}

// stillEmptied reports whether a node is still to be removed. An operator may have returned it to service during the copy.
func (s *Service) stillEmptied(id ids.NodeID) bool {
	return slices.ContainsFunc(emptied(s.cluster()), func(n balancer.Node) bool { return n.ID == id })
}

func (s *Service) remove(n balancer.Node) {
	s.log.Info("removing a node that has no replicas left", zap.Stringer("node", n.ID), zap.String("name", n.Name))
	gone := &pontoonpb.SetNodeState{Node: uint64(n.ID), State: pontoonpb.NodeState_NODE_GONE}
	command := &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_SetNodeState{SetNodeState: gone}}
	s.proposeAsync(command, func(catalog.Result) {})
}
