package admin

import (
	"context"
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
	// The cluster may have changed since the caller's preview, if it had one. A return to service is always safe.
	if !returnsToService {
		preview, err := s.judge(ctx, &pontoonpb.PlanQuery{Suppose: r})
		if err != nil {
			return nil, err
		}
		if refusal := preview.Verdict.Refusal; refusal != "" {
			return nil, status.Error(codes.FailedPrecondition, "pontoon: "+refusal)
		}
	}
	for i, node := range append([]uint64{r.Node}, r.Others...) {
		_, err := askPlacement(ctx, s, func(ctx context.Context, p PlacementAdmin) (*pontoonpb.Recorded, error) {
			return nil, p.SetNodeState(ctx, ids.NodeID(node), r.State)
		})
		if err != nil && i > 0 {
			return nil, status.Errorf(status.Code(err), "%s; the nodes before node %v are being removed, so repeat the request",
				status.Convert(err).Message(), ids.NodeID(node))
		}
		if err != nil {
			return nil, err
		}
	}
	return &pontoonpb.Recorded{}, nil
}

// checkState rejects unknown states. Protobuf accepts any number, and the planner would take some for a removal.
func checkState(state pontoonpb.NodeState) error {
	if _, known := pontoonpb.NodeState_name[int32(state)]; !known {
		return status.Errorf(codes.InvalidArgument,
			"pontoon: invalid node state %d: expected NODE_UP, NODE_DRAINING, NODE_LEAVING or NODE_GONE", state)
	}
	return nil
}
