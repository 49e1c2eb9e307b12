package admin

import (
	"context"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Overviews shows the cluster as placement sees it.
type Overviews interface {
	// Overview and Ranges ask the placement leader, which answers from its memory.
	Overview(ctx context.Context) (*pontoonpb.OverviewResponse, error)
	Ranges(ctx context.Context, r *pontoonpb.RangesRequest) (*pontoonpb.RangesResponse, error)
	// OverviewAlone and RangesAlone say what this node knows itself. They ask no other node.
	OverviewAlone() *pontoonpb.OverviewResponse
	RangesAlone(r *pontoonpb.RangesRequest) (*pontoonpb.RangesResponse, error)
	// Judge previews the state of nodes that q supposes, and adds the verdict. It learns about the cluster from queries.
	Judge(ctx context.Context, queries pontoonpb.AdminServer, q *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error)
}

// leaderWait is how long the placement leader may take to return an overview. If no leader is known, electionWait is
// how long to wait for one. After that, this node responds from its own knowledge.
const (
	leaderWait   = 2 * time.Second
	electionWait = time.Second
)

// leaderContext returns a context for asking the placement leader.
func (s *Service) leaderContext(ctx context.Context) (context.Context, context.CancelFunc) {
	wait := leaderWait
	if s.deps.Cluster.Raft().Leader == 0 {
		wait = electionWait
	}
	return context.WithTimeout(ctx, wait)
}

// Overview implements pontoonpb.AdminServer. It also answers without a placement leader, and says so.
func (s *Service) Overview(
	ctx context.Context,
	_ *pontoonpb.OverviewRequest,
) (*pontoonpb.OverviewResponse, error) {
	within, cancel := s.leaderContext(ctx)
	defer cancel()
	resp, err := s.deps.Placement.Overview(within)
	switch {
	case ctx.Err() != nil, final(err):
		return nil, adminError(ctx, err)
	case err != nil:
		resp = s.deps.Placement.OverviewAlone()
		resp.Errors = append(resp.Errors,
			"no status from a placement leader; showing only what "+nameIn(resp, s.deps.Node)+" knows")
	}
	h := s.deps.Header()
	resp.ClusterId, resp.Revision, resp.Node = h.ClusterId, h.Revision, h.MemberId
	for _, m := range s.deps.Cluster.Alarms() {
		name := nameIn(resp, ids.NodeID(m.MemberID))
		resp.Alarms = append(resp.Alarms, fmt.Sprintf("%v on %s", m.Alarm, name))
	}
	return resp, nil
}

// nameIn returns a node's name from an overview. Unlike NodeName, it works on a node that has never reached a quorum.
func nameIn(o *pontoonpb.OverviewResponse, node ids.NodeID) string {
	for _, n := range o.Nodes {
		if r := n.GetStanding().GetNode(); r.GetId() == uint64(node) && r.GetName() != "" {
			return r.Name
		}
	}
	return node.String()
}

// Ranges implements pontoonpb.AdminServer. Without a placement leader, nothing is known of leaders and load.
func (s *Service) Ranges(
	ctx context.Context,
	r *pontoonpb.RangesRequest,
) (*pontoonpb.RangesResponse, error) {
	if guard.KeysHidden(ctx) {
		return s.viewerRanges(ctx, r)
	}
	return s.ranges(ctx, r)
}

func (s *Service) ranges(ctx context.Context, r *pontoonpb.RangesRequest) (*pontoonpb.RangesResponse, error) {
	within, cancel := s.leaderContext(ctx)
	defer cancel()
	resp, err := s.deps.Placement.Ranges(within, r)
	if err != nil && ctx.Err() == nil && !final(err) {
		resp, err = s.deps.Placement.RangesAlone(r)
	}
	if err != nil {
		return nil, adminError(ctx, err)
	}
	return resp, nil
}

// final reports whether the placement leader has rejected the request as invalid.
func final(err error) bool {
	return router.IsStatus(err) && status.Code(err) == codes.InvalidArgument
}
