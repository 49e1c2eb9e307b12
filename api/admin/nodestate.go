package admin

import (
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// checkTimeout bounds a verdict on a node's state, which may wait for replicas to catch up or for a failure to be noticed.
const checkTimeout = 15 * time.Second

// judge answers a query that supposes a state of nodes, with the verdict on that change.
func (s *Service) judge(ctx context.Context, q *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	if err := checkState(q.Suppose.State); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	reply, err := s.deps.Placement.Judge(ctx, unjudged{s}, q)
	if err != nil {
		return nil, adminError(ctx, err)
	}
	return reply, nil
}

// unjudged is the service as the judge sees it, whose plans have no verdict.
type unjudged struct{ *Service }

func (u unjudged) Plan(ctx context.Context, q *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	return askPlacement(ctx, u.Service, func(ctx context.Context, p PlacementAdmin) (*pontoonpb.PlanReply, error) {
		return p.Plan(ctx, q)
	})
}

// NodeState implements pontoonpb.AdminServer.
func (s *Service) NodeState(ctx context.Context, r *pontoonpb.SetNodeState) (*pontoonpb.Recorded, error) {
	returnsToService := r.State == pontoonpb.NodeState_NODE_UP
	if len(r.Others) > 0 && (returnsToService || len(r.Labels) > 0) {
		return nil, status.Error(codes.InvalidArgument, "pontoon: invalid request: only a removal can name several nodes")
	}
	if len(r.Labels) > 0 {
		return askPlacement(ctx, s, func(ctx context.Context, p PlacementAdmin) (*pontoonpb.Recorded, error) {
			return &pontoonpb.Recorded{}, p.SetLabels(ctx, ids.NodeID(r.Node), r.Labels)
		})
	}
	if returnsToService { // that is always safe
		return &pontoonpb.Recorded{}, s.setState(ctx, r.Node, r.State)
	}
	// The cluster may have changed since the caller's preview, if it had one.
	preview, err := s.judge(ctx, &pontoonpb.PlanQuery{Suppose: r})
	if err != nil {
		return nil, err
	}
	if refusal := preview.Verdict.Refusal; refusal != "" {
		return nil, status.Error(codes.FailedPrecondition, "pontoon: "+refusal)
	}
	for i, node := range namedNodes(r) {
		err := s.setState(ctx, node, r.State)
		if err != nil && i > 0 { // the error's own code might say that nothing has changed
			return nil, status.Errorf(codes.Aborted, "%s; the nodes before node %v are being removed, so repeat the request",
				status.Convert(err).Message(), ids.NodeID(node))
		}
		if err != nil {
			return nil, err
		}
	}
	if r.State == pontoonpb.NodeState_NODE_LEAVING {
		// The change is made, so a client that disconnects must not skip its confirmation.
		return &pontoonpb.Recorded{}, s.confirmDecommission(context.WithoutCancel(ctx), r, preview)
	}
	return &pontoonpb.Recorded{}, nil
}

// confirmDecommission takes a decommission back if it is not safe together with one that began after its verdict. Each
// request stores its change before it looks for others, so at least one of two concurrent requests sees the other.
func (s *Service) confirmDecommission(ctx context.Context, r *pontoonpb.SetNodeState, before *pontoonpb.PlanReply) error {
	now, err := unjudged{s}.Plan(ctx, &pontoonpb.PlanQuery{})
	if err != nil {
		return unconfirmed(err)
	}
	leftMeanwhile := func(n *pontoonpb.NodeStanding) bool {
		id := n.GetNode().GetId()
		return leaves(n.GetNode().GetState()) && !leaves(stateIn(before, id)) && !slices.Contains(namedNodes(r), id)
	}
	if !slices.ContainsFunc(now.Nodes, leftMeanwhile) {
		return nil
	}
	again, err := s.judge(ctx, &pontoonpb.PlanQuery{Suppose: r})
	if err != nil {
		return unconfirmed(err)
	}
	isRemoved := func(node uint64) bool { return stateIn(again, node) == pontoonpb.NodeState_NODE_GONE }
	if again.Verdict.Refusal == "" || slices.ContainsFunc(namedNodes(r), isRemoved) { // a removal is final
		return nil
	}
	for _, node := range namedNodes(r) {
		if err := s.setState(ctx, node, stateIn(before, node)); err != nil {
			return unconfirmed(err)
		}
	}
	return status.Error(codes.FailedPrecondition, "pontoon: another node began to leave at the same time: "+again.Verdict.Refusal)
}

func unconfirmed(err error) error {
	return status.Errorf(codes.Aborted, "%s; the decommission has begun, but may conflict with another one: "+
		"check pontoon node list, and repeat the request or run pontoon node undrain", status.Convert(err).Message())
}

func (s *Service) setState(ctx context.Context, node uint64, state pontoonpb.NodeState) error {
	_, err := askPlacement(ctx, s, func(ctx context.Context, p PlacementAdmin) (*pontoonpb.Recorded, error) {
		return nil, p.SetNodeState(ctx, ids.NodeID(node), state)
	})
	return err
}

func namedNodes(r *pontoonpb.SetNodeState) []uint64 { return append([]uint64{r.Node}, r.Others...) }

func leaves(state pontoonpb.NodeState) bool { return state >= pontoonpb.NodeState_NODE_LEAVING }

// stateIn returns a node's state in a plan. A node that has joined since then counts as in service.
func stateIn(plan *pontoonpb.PlanReply, node uint64) pontoonpb.NodeState {
	for _, n := range plan.Nodes {
		if n.GetNode().GetId() == node {
			return n.Node.State
		}
	}
	return pontoonpb.NodeState_NODE_UP
}

// checkState rejects unknown states. Protobuf accepts any number, and the planner would take some for a removal.
func checkState(state pontoonpb.NodeState) error {
	if _, known := pontoonpb.NodeState_name[int32(state)]; !known {
		return status.Errorf(codes.InvalidArgument,
			"pontoon: invalid node state %d: expected NODE_UP, NODE_DRAINING, NODE_LEAVING or NODE_GONE", state)
	}
	return nil
}
