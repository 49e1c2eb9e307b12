package admin

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Splits proposes split keys for the replicas on this node. *rangegroup.Host documents the method.
type Splits interface {
	ProposeSplit(ctx context.Context, r ids.RangeID) (*pontoonpb.SplitProposal, error)
}

// proposalTimeout covers the three seconds for which a replica samples its requests.
const proposalTimeout = 3*time.Second + nodeTimeout

// previewChosenSplit chooses where to split a range, and previews that split. It never makes one: the caller passes the
// key back, so the split is the one that the operator has seen, and a retry cannot split twice.
func (s *Service) previewChosenSplit(ctx context.Context, r *pontoonpb.RangeSplitRequest) (*pontoonpb.RangeChangeResponse, error) {
	if !proto.Equal(r, &pontoonpb.RangeSplitRequest{RangeId: r.RangeId, Preview: true}) {
		return nil, status.Error(codes.InvalidArgument,
			"pontoon: invalid request: expected range_id with preview and no other field; then split at the key that it returns")
	}
	if ids.RangeID(r.RangeId) == ids.PlacementRange {
		return nil, status.Error(codes.FailedPrecondition, "pontoon: range 1 is the placement group, which has no keys to split")
	}
	key, why, err := s.chooseSplit(ctx, r.RangeId)
	if err != nil {
		return nil, adminError(ctx, err)
	}
	at := &pontoonpb.RangeSplitRequest{Key: ids.EtcdKey(key), Preview: true}
	if lease, _, ok := ids.ParseLeaseKey(key); ok {
		at.Key, at.Lease = nil, lease
	}
	resp, err := s.RangeSplit(ctx, at)
	if err != nil {
		return nil, err
	}
	if resp.Before[0].Id != r.RangeId || len(resp.After) != 2 {
		return nil, status.Errorf(codes.Aborted, "pontoon: range %d was split or merged meanwhile: see pontoon range list", r.RangeId)
	}
	resp.Lines = append(resp.Lines, why)
	return resp, nil
}

// chooseSplit asks all replicas of a range, because followers serve reads too.
func (s *Service) chooseSplit(parent context.Context, id uint64) (key []byte, why string, err error) {
	ctx, cancel := context.WithTimeout(parent, proposalTimeout)
	defer cancel()
	d, err := s.finder.rangeByID(ctx, id)
	if err != nil {
		return nil, "", err
	}
	var members []Member
	for _, r := range d.Replicas {
		members = append(members, Member{ID: r.Node})
	}
	var proposals []*pontoonpb.SplitProposal
	failed := s.askAll(ctx, members, &pontoonpb.NodeStatusRequest{Ranges: []uint64{id}, ProposeSplit: true},
		func(_ *Member, resp *pontoonpb.NodeStatusResponse) error {
			if resp.Refused != "" {
				return status.Error(codes.Unavailable, resp.Refused)
			}
			proposals = append(proposals, resp.Split)
			return nil
		})
	key, why = bestSplit(d.Span, proposals)
	missing := strings.Join(s.unanswered(parent, failed), "; ")
	switch {
	case key != nil && missing != "":
		why += " Some requests may be missing: " + missing + "."
	case key != nil:
	case missing != "":
		err = status.Errorf(codes.FailedPrecondition, "pontoon: failed to choose a split key for range %d: %s; pass a key instead", id, missing)
	default:
		err = status.Errorf(codes.FailedPrecondition, "pontoon: failed to choose a split key for range %d: %s, and it has "+
			"fewer than two keys or no leader; pass a key instead", id, why)
	}
	return key, why, err
}

// bestSplit returns the key that halves the load of the busiest replica, or else the size, with a sentence that says
// which. Without a key, why says what prevents a split by load.
func bestSplit(span ids.Span, proposals []*pontoonpb.SplitProposal) (key []byte, why string) {
	// A replica that lags behind a split or a merge has another span.
	inside := func(key []byte) bool { return span.Contains(key) && !bytes.Equal(key, span.Start) }
	var busiest *pontoonpb.SplitProposal
	total := 0.0
	for _, p := range proposals {
		if total += p.Requests; p.Requests > busiest.GetRequests() {
			busiest = p
		}
	}
	if inside(busiest.GetByLoad()) {
		return busiest.ByLoad, fmt.Sprintf("That key divides its load of %s requests per second.", humanize.Rate(total))
	}
	if why = busiest.GetObstacle(); why == "" || why == cost.Unsampled {
		why = "it has too few requests to split by load"
	}
	i := slices.IndexFunc(proposals, func(p *pontoonpb.SplitProposal) bool { return inside(p.BySize) })
	if i < 0 {
		return nil, why
	}
	return proposals[i].BySize, "That key divides its size, not its load: " + why + "."
}

func (s *Service) nodeSplitProposal(ctx context.Context, ranges []uint64) *pontoonpb.NodeStatusResponse {
	resp := &pontoonpb.NodeStatusResponse{Node: uint64(s.deps.Node)}
	if len(ranges) != 1 {
		return resp
	}
	var err error
	if resp.Split, err = s.deps.Splits.ProposeSplit(ctx, ids.RangeID(ranges[0])); err != nil {
		resp.Refused = err.Error()
	}
	return resp
}
