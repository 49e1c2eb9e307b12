package admin

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// RevisionAt implements pontoonpb.AdminServer. It asks all nodes, because this one may have been down at the time, or
// may have joined later.
func (s *Service) RevisionAt(ctx context.Context, r *pontoonpb.RevisionAtRequest) (*pontoonpb.RevisionAtResponse, error) {
	at := time.Unix(0, r.TimeUnixNano).UTC()
	if walltime.Ahead(at, s.deps.Wall.Now()) {
		return nil, status.Errorf(codes.InvalidArgument, "pontoon: invalid point in time %s: it is in the future", at.Format(time.RFC3339))
	}
	members, err := s.deps.Cluster.Members(ctx, false)
	if err != nil {
		return nil, s.deps.ClusterError(ctx, err)
	}
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	answers := []*pontoonpb.RevisionAtResponse{s.nodeRevisionAt(r)}
	// Naming a range keeps a node of 0.9.0, which ignores the query, from describing all of its replicas.
	query := &pontoonpb.NodeStatusRequest{RevisionAt: r, Ranges: []uint64{uint64(ids.PlacementRange)}}
	s.askAll(ctx, members, query, func(m *Member, resp *pontoonpb.NodeStatusResponse) error {
		if m.ID != s.deps.Node {
			answers = append(answers, resp.RevisionAt)
		}
		return nil
	})
	best := latestCredible(answers, at)
	if best == nil {
		return nil, status.Errorf(codes.NotFound, "pontoon: no reachable node has recorded a revision at or before %s: choose a later time",
			at.Format(time.RFC3339))
	}
	h := s.deps.Header()
	best.Header = &pontoonpb.EtcdHeader{ClusterId: h.ClusterId, MemberId: h.MemberId, Revision: h.Revision, RaftTerm: h.RaftTerm}
	return best, nil
}

// latestCredible chooses among the nodes' answers, or returns nil. A node whose clock is a few seconds slow has recorded
// later revisions under earlier times. So an answer counts only if it is older than clocks can differ, or if most of the
// answers reach its revision.
func latestCredible(answers []*pontoonpb.RevisionAtResponse, at time.Time) *pontoonpb.RevisionAtResponse {
	answers = slices.DeleteFunc(answers, func(a *pontoonpb.RevisionAtResponse) bool { return a.GetRevision() == 0 })
	slices.SortFunc(answers, func(a, b *pontoonpb.RevisionAtResponse) int { return cmp.Compare(b.Revision, a.Revision) })
	for i, a := range answers {
		reachedByMost := 2*(i+1) > len(answers)
		if reachedByMost || walltime.Ahead(at, time.Unix(0, a.TimeUnixNano)) {
			return a
		}
	}
	return nil
}

func (s *Service) nodeRevisionAt(r *pontoonpb.RevisionAtRequest) *pontoonpb.RevisionAtResponse {
	revision, recorded := s.deps.RevisionAt(time.Unix(0, r.TimeUnixNano))
	return &pontoonpb.RevisionAtResponse{Revision: int64(revision), TimeUnixNano: recorded.UnixNano()}
}
