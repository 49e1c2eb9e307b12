package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// viewerRanges is Ranges for a client that may not see keys. Such a client must not compare keys of its choice
// with range boundaries. So it can search only for a node or a range ID, and its cursor, WEIGHT-RANGE-START,
// comes without the start key.
func (s *Service) viewerRanges(ctx context.Context, r *pontoonpb.RangesRequest) (*pontoonpb.RangesResponse, error) {
	q := &pontoonpb.RangesRequest{Search: strings.TrimSpace(r.Search), Order: r.Order, Limit: r.Limit}
	members, err := s.deps.Cluster.Members(ctx, false)
	if err != nil {
		return nil, s.deps.ClusterError(ctx, err)
	}
	if q.Search != "" && !slices.ContainsFunc(members, func(m Member) bool { return m.Name == q.Search }) {
		id, err := strconv.ParseUint(q.Search, 10, 64)
		if err != nil {
			return nil, status.Error(codes.PermissionDenied,
				"pontoon: searching ranges by key requires the root role: search for a range ID or a node's name")
		}
		return s.rangeRow(ctx, id)
	}
	if r.After != "" {
		var weight, id uint64
		if _, err := fmt.Sscanf(r.After, "%x-%x-", &weight, &id); err != nil {
			return nil, errViewerCursor
		}
		d, err := s.descriptorOf(ctx, id)
		if d == nil {
			return nil, cmp.Or(err, errViewerCursor)
		}
		q.After = fmt.Sprintf("%x-%x-%x", weight, id, d.Span.Start)
	}
	return s.ranges(ctx, q)
}

var errViewerCursor = status.Error(codes.InvalidArgument,
	"pontoon: invalid after: its range may have been merged; start again from the first page")

// rangeRow returns only the row of one range. A search for its ID would also match keys with these digits.
func (s *Service) rangeRow(ctx context.Context, id uint64) (*pontoonpb.RangesResponse, error) {
	d, err := s.descriptorOf(ctx, id)
	if d == nil {
		return &pontoonpb.RangesResponse{}, err
	}
	page, err := s.ranges(ctx, &pontoonpb.RangesRequest{After: fmt.Sprintf("0-%x-%x", id-1, d.Span.Start), Limit: 1})
	if err != nil {
		return nil, err
	}
	rows := slices.DeleteFunc(page.Ranges, func(r *pontoonpb.RangeRow) bool { return r.Range.Id != id })
	return &pontoonpb.RangesResponse{Ranges: rows, Total: uint32(len(rows)), Leader: page.Leader}, nil
}

// descriptorOf returns nil if there is no such range.
func (s *Service) descriptorOf(ctx context.Context, id uint64) (*ids.Descriptor, error) {
	ds, err := s.finder.lookUpID(ctx, ids.RangeID(id))
	if err != nil {
		return nil, s.deps.ClusterError(ctx, err)
	}
	if i := slices.IndexFunc(ds, func(d *ids.Descriptor) bool { return d.ID == ids.RangeID(id) }); i >= 0 {
		return ds[i], nil
	}
	return nil, nil
}
