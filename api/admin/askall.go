package admin

import (
	"context"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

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
