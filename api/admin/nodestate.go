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

// verdictsMax bounds how often a request is judged. Each further verdict means that another change has succeeded.
const verdictsMax = 32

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
func (s *Service) NodeState(ctx context.Context, r *pontoonpb.SetNodeState) (verdict *pontoonpb.NodeVerdict, err error) {
	if len(r.Others) > 0 && (r.State == pontoonpb.NodeState_NODE_UP || len(r.Labels) > 0) {
		return nil, status.Error(codes.InvalidArgument, "pontoon: invalid request: only a removal can name several nodes")
	}
	if len(r.Labels) > 0 {
		return askPlacement(ctx, s, func(ctx context.Context, p PlacementAdmin) (*pontoonpb.NodeVerdict, error) {
			return &pontoonpb.NodeVerdict{}, p.SetLabels(ctx, ids.NodeID(r.Node), r.Labels)
		})
	}
	for range verdictsMax {
		verdict, err = s.judgeAndChange(ctx, r)
		if status.Code(err) != codes.Aborted {
			break
		}
	}
	return verdict, err
}

// judgeAndChange fails with codes.Aborted if the state of any node changes between the verdict and the command.
func (s *Service) judgeAndChange(ctx context.Context, r *pontoonpb.SetNodeState) (*pontoonpb.NodeVerdict, error) {
	preview, err := s.judge(ctx, &pontoonpb.PlanQuery{Suppose: r})
	if err != nil {
		return nil, err
	}
	if refusal := preview.Verdict.Refusal; refusal != "" {
		return nil, status.Error(codes.FailedPrecondition, "pontoon: "+refusal)
	}
	return askPlacement(ctx, s, func(ctx context.Context, p PlacementAdmin) (*pontoonpb.NodeVerdict, error) {
		return preview.Verdict, p.ChangeNodeStates(ctx, r, preview.Nodes)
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
