package admin

import (
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// NodeState implements pontoonpb.AdminServer.
func (s *Service) NodeState(ctx context.Context, r *pontoonpb.SetNodeState) (*pontoonpb.Recorded, error) {
	node := ids.NodeID(r.Node)
	return askPlacement(ctx, s, func(ctx context.Context, p PlacementAdmin) (*pontoonpb.Recorded, error) {
		if len(r.Others) > 0 {
			return nil, status.Error(codes.InvalidArgument, "pontoon: invalid request: others is only for previews; send one request per node")
		}
		if len(r.Labels) > 0 {
			return &pontoonpb.Recorded{}, p.SetLabels(ctx, node, r.Labels)
		}
		err := checkState(r.State)
		switch r.State {
		case pontoonpb.NodeState_NODE_LEAVING:
			err = checkDecommission(ctx, p, node)
		case pontoonpb.NodeState_NODE_GONE:
			err = s.checkRemoval(ctx, p, node, r.Force)
		}
		if err != nil {
			return nil, err
		}
		return &pontoonpb.Recorded{}, p.SetNodeState(ctx, node, r.State)
	})
}

// checkState rejects unknown states. Protobuf accepts any number, and the planner would take some for a removal.
func checkState(state pontoonpb.NodeState) error {
	if _, known := pontoonpb.NodeState_name[int32(state)]; !known {
		return status.Errorf(codes.InvalidArgument,
			"pontoon: invalid node state %d: expected NODE_UP, NODE_DRAINING, NODE_LEAVING or NODE_GONE", state)
	}
	return nil
}

func standingOf(plan *pontoonpb.PlanReply, node ids.NodeID) *pontoonpb.NodeStanding {
	for _, n := range plan.GetNodes() {
		if n.GetNode().GetId() == uint64(node) {
			return n
		}
	}
	return nil
}

// checkDecommission rejects the decommission of a node whose replicas are unreachable, and of the last node.
func checkDecommission(ctx context.Context, p PlacementAdmin, node ids.NodeID) error {
	plan, err := p.Plan(ctx, &pontoonpb.PlanQuery{})
	n := standingOf(plan, node)
	remains := func(o *pontoonpb.NodeStanding) bool {
		return o != n && o.Live && o.GetNode().GetState() < pontoonpb.NodeState_NODE_LEAVING && !ids.IsLearner(o.GetNode().GetLabels())
	}
	switch {
	case err != nil, n == nil, n.GetNode().GetState() >= pontoonpb.NodeState_NODE_LEAVING:
		return err // the catalog rejects unknown and removed nodes
	case !n.Live && n.Replicas > 0:
		return status.Errorf(codes.FailedPrecondition,
			"pontoon: node %v is unreachable: restart it, or run pontoon node decommission --lost if it has failed permanently", node)
	case !slices.ContainsFunc(plan.Nodes, remains):
		return status.Errorf(codes.FailedPrecondition, "pontoon: cannot decommission node %v: no other live node would remain; add one first", node)
	}
	return nil
}

// checkRemoval rejects the removal of a live node, and unless forced, of one that a range needs for its quorum.
func (s *Service) checkRemoval(ctx context.Context, p PlacementAdmin, node ids.NodeID, force bool) error {
	ds, err := s.deps.Directory.Descriptors(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(ds, func(d *ids.Descriptor) bool { _, has := d.On(node); return has })
	if i >= 0 && s.lives(ctx, p, node) {
		return status.Errorf(codes.FailedPrecondition, "pontoon: node %v is live and has a replica of range %d: decommission it first", node, ds[i].ID)
	}
	if i < 0 {
		if err := checkAuditKept(ctx, p, node); err != nil {
			return err
		}
	}
	if force {
		return nil
	}
	return p.CheckRemoval(ctx, node)
}

// checkAuditKept leaves the removal of a live node to the placement leader, which first copies its audit files.
func checkAuditKept(ctx context.Context, p PlacementAdmin, node ids.NodeID) error {
	plan, err := p.Plan(ctx, &pontoonpb.PlanQuery{})
	if err != nil {
		return err
	}
	n := standingOf(plan, node)
	if !n.GetLive() || n.GetNode().GetState() == pontoonpb.NodeState_NODE_GONE {
		return nil
	}
	return status.Errorf(codes.FailedPrecondition,
		"pontoon: node %v is live: decommission it, which removes it once another node has its audit files", node)
}

// failedWithin is an upper bound on how long a node that has just failed may still appear connected.
const failedWithin = 6 * time.Second

// lives reports whether this node or the placement leader reaches a node. If only one of them does, it waits up to
// failedWithin for that one to notice a failure.
func (s *Service) lives(ctx context.Context, p PlacementAdmin, node ids.NodeID) bool {
	for began := time.Now(); node != s.deps.Node; {
		plan, err := p.Plan(ctx, &pontoonpb.PlanQuery{})
		n, connected := standingOf(plan, node), s.deps.Client.Alive(node)
		if err != nil || n == nil || n.Live == connected {
			return connected
		}
		if time.Since(began) > failedWithin || !clock.Sleep(ctx, 200*time.Millisecond) {
			break
		}
	}
	return true
}
