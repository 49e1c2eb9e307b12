package admin

import (
	"context"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// answerNode is nodeStatus with a panic turned into an error. An operator's query for heat, audit records or
// hashes goes to all nodes, so a bug in it would otherwise end them all at once.
func (s *Service) answerNode(
	ctx context.Context, req *pontoonpb.NodeStatusRequest,
) (resp *pontoonpb.NodeStatusResponse, err error) {
	if err := tasks.Protect(func() error { resp = s.nodeStatus(ctx, req); return nil }); err != nil {
		s.deps.Logger.Error("failed to answer a status query", zap.Error(err), tasks.Stack(err))
		return nil, status.Error(codes.Internal, "pontoon: "+err.Error())
	}
	return resp, nil
}
