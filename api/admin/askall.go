package admin

import (
	"context"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// membersToAsk returns the member with an ID, or all members if that is 0.
func (s *Service) membersToAsk(ctx context.Context, node ids.NodeID) ([]Member, error) {
	members, err := s.deps.Cluster.Members(ctx, false)
	if err != nil {
		return nil, s.deps.ClusterError(ctx, err)
	}
	if node == 0 {
		return members, nil
	}
	i := slices.IndexFunc(members, func(m Member) bool { return m.ID == node })
	if i < 0 {
		return nil, status.Errorf(codes.NotFound, "pontoon: there is no node %v", node)
	}
	return members[i : i+1], nil
}

// askAll asks nodes at once, and calls take with each answer. The result has the nodes whose answer did not
// come before ctx ended, or was refused by take, and why.
func (s *Service) askAll(
	ctx context.Context, members []Member, req *pontoonpb.NodeStatusRequest,
	take func(*Member, *pontoonpb.NodeStatusResponse) error,
) (failed map[ids.NodeID]error) {
	type reply struct {
		node *Member
		resp *pontoonpb.NodeStatusResponse
		err  error
	}
	replies := make(chan reply, len(members))
	failed = make(map[ids.NodeID]error)
	for i := range members {
		m := &members[i]
		failed[m.ID] = context.DeadlineExceeded // until it answers
		s.AskNode(ctx, m.ID, req,
			func(resp *pontoonpb.NodeStatusResponse, err error) { replies <- reply{m, resp, err} })
	}
	for n := 0; n < len(members) && ctx.Err() == nil; n++ {
		select {
		case r := <-replies:
			if r.err == nil {
				r.err = take(r.node, r.resp)
			}
			if failed[r.node.ID] = r.err; r.err == nil {
				delete(failed, r.node.ID)
			}
		case <-ctx.Done():
		}
	}
	return failed
}
