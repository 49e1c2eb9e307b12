package admin

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/router"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// This file has the changes that operators make. A change to one range goes to the range's leader, and is complete
// when the call returns. Longer work, such as a move or a drain, is recorded in the catalog and executed by the
// placement leader.

// RangeSplit implements pontoonpb.AdminServer.
func (s *Service) RangeSplit(
	ctx context.Context, r *pontoonpb.RangeSplitRequest,
) (*pontoonpb.RangeChangeResponse, error) {
	p := s.deps.Placement
	if r.RangeId != 0 {
		return s.previewChosenSplit(ctx, r)
	}
	key, err := namedKey(r.Key, r.Lease)
	if err = cmp.Or(err, checkPin(r.KeepSeconds)); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.deps.Timeout)
	defer cancel()
	var kept []string
	if r.KeepSeconds > 0 { // pin first, so that no range is merged before the prefix's last split
		if kept, err = s.keepSplit(ctx, r); err != nil {
			return nil, adminError(ctx, err)
		}
	}
	x := split{s: s, placement: p, preview: r.Preview}
	x.req = &pontoonpb.SplitRequest{Key: key, Keep: !r.Temporary}
	err = router.Retry(ctx, lookAgain, func(int) error { return x.try(ctx) })
	if err != nil {
		return nil, adminError(ctx, err)
	}
	saySplit(x.resp, key, r.Preview)
	x.resp.Lines = append(x.resp.Lines, kept...)
	return x.resp, nil
}

// namedKey returns the addressed key of a request that names either a user key or a lease ID.
func namedKey(key []byte, lease int64) ([]byte, error) {
	switch {
	case lease != 0 && len(key) > 0:
		return nil, status.Error(codes.InvalidArgument, "pontoon: invalid request: expected a key or a lease ID, not both")
	case lease != 0:
		return ids.LeaseKey(lease), nil
	case len(key) == 0:
		return nil, rpctypes.ErrGRPCEmptyKey
	}
	return ids.UserKey(key), nil
}

// split holds the state of one RangeSplit across its attempts.
type split struct {
	s         *Service
	placement PlacementAdmin
	preview   bool
	req       *pontoonpb.SplitRequest
	before    *ids.Descriptor // the range that the last attempt was for
	resp      *pontoonpb.RangeChangeResponse
}

// try makes one attempt. It first looks up the range, because an earlier attempt may have succeeded.
func (x *split) try(ctx context.Context) error {
	key := x.req.Key
	d, err := x.s.finder.rangeAt(ctx, key)
	switch {
	case err != nil:
		return router.Final(err)
	case bytes.Equal(d.Span.Start, key) && uint64(d.ID) == x.req.NewRange: // an earlier attempt succeeded
		left, err := x.s.finder.rangeAt(ctx, x.before.Span.Start)
		if err != nil {
			return router.Final(err)
		}
		x.resp = changed(descs{x.before}, descs{left, d})
		return nil
	case bytes.Equal(d.Span.Start, key):
		x.resp = changed(descs{d}, descs{d})
		return nil
	case x.preview:
		if err := x.s.needReplicas(ctx, d); err != nil {
			return router.Final(err)
		}
		left, right := *d, *d
		left.Span.End, right.Span.Start, right.ID = key, key, 0
		x.resp = changed(descs{d}, descs{&left, &right})
		return nil
	}
	x.before = d
	// An earlier attempt may have used the id.
	if x.req.NewRange == 0 || x.req.Generation != uint64(d.Generation) {
		id, err := x.placement.AllocateRanges(ctx, 1)
		if err != nil {
			return router.Final(err)
		}
		x.req.NewRange = uint64(id)
	}
	x.req.Generation = uint64(d.Generation)
	reply, err := x.s.deps.Client.ChangeRange(ctx, key, x.req)
	if err != nil {
		return err
	}
	after := wire.DescriptorsFromProto(reply.Ranges)
	x.s.finder.waitKnown(ctx, after)
	x.resp = changed(descs{d}, after)
	return nil
}

// RangeMerge implements pontoonpb.AdminServer.
func (s *Service) RangeMerge(
	ctx context.Context, r *pontoonpb.RangeMergeRequest,
) (*pontoonpb.RangeChangeResponse, error) {
	p := s.deps.Placement
	ctx, cancel := context.WithTimeout(ctx, s.deps.Timeout)
	defer cancel()
	left, err := s.finder.rangeByID(ctx, r.RangeId)
	if err != nil {
		return nil, adminError(ctx, err)
	}
	if bytes.Equal(left.Span.End, ids.SystemSpan.End) || bytes.Equal(left.Span.End, ids.UserSpace.End) {
		return nil, status.Errorf(codes.FailedPrecondition, "pontoon: range %d is the last of its keyspace: it has no right neighbour to merge with", left.ID)
	}
	right, err := s.finder.rangeAt(ctx, left.Span.End)
	if err != nil {
		return nil, adminError(ctx, err)
	}
	if r.Other != 0 && r.Other != uint64(right.ID) {
		return nil, status.Errorf(codes.FailedPrecondition, "pontoon: the right neighbour of range %d is now %d, not %d: check the ranges and retry",
			left.ID, right.ID, r.Other)
	}
	if resp, err := s.prepareMerge(ctx, r, left, right); resp != nil || err != nil {
		return resp, err
	}
	reply, err := p.Merge(ctx, left.Span.Start)
	if err != nil {
		return nil, adminError(ctx, err)
	}
	after := wire.DescriptorsFromProto(reply.Ranges)
	s.deps.Client.Learn(after...)
	s.finder.waitKnown(ctx, after)
	resp := changed(descs{left, right}, after)
	sayMerge(resp, false)
	return resp, nil
}

// RangeTransfer implements pontoonpb.AdminServer. It needs placement only for a pin, because the range's
// leader does the transfer.
func (s *Service) RangeTransfer(
	ctx context.Context, r *pontoonpb.RangeTransferRequest,
) (*pontoonpb.RangeChangeResponse, error) {
	if err := checkPin(r.PinSeconds); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.deps.Timeout)
	defer cancel()
	d, err := s.finder.rangeByID(ctx, r.RangeId)
	if err != nil {
		return nil, adminError(ctx, err)
	}
	if rep, ok := d.On(ids.NodeID(r.To)); !ok || rep.Learner || rep.Leaving {
		return nil, status.Errorf(codes.FailedPrecondition, "pontoon: range %d has no voter on node %x", d.ID, r.To)
	}
	resp := changed(descs{d}, descs{d})
	if r.Preview {
		if err := s.needReplicas(ctx, d, ids.NodeID(r.To)); err != nil {
			return nil, err
		}
		s.sayTransfer(ctx, resp, ids.NodeID(r.To))
	}
	pin, check := newJob(s.deps.Wall.Now(), jobPinLeader, d.Span), &pontoonpb.PlanReply{}
	pin.RangeId, pin.To = r.RangeId, r.To
	if r.PinSeconds > 0 {
		if check, err = s.checkJob(ctx, pin); err != nil {
			return nil, err
		}
	}
	// The pin comes first, or the new leader might hand the leadership back at once.
	if err := s.pin(ctx, resp, pin, check, r.PinSeconds, r.Preview); err != nil || r.Preview {
		return resp, err
	}
	unavailable := func(err error) (retry, now bool) { return status.Code(err) == codes.Unavailable, false }
	err = router.Retry(ctx, unavailable, func(int) error {
		req := &pontoonpb.TransferRequest{Key: d.Span.Start, To: r.To}
		_, err := s.deps.Client.ChangeRange(ctx, d.Span.Start, req)
		return err
	})
	if err != nil {
		err = adminError(ctx, err)
	}
	if err := s.settlePins(ctx, resp, pin, err); err != nil {
		return nil, err
	}
	return resp, nil
}

// RangeMove implements pontoonpb.AdminServer.
func (s *Service) RangeMove(
	ctx context.Context, r *pontoonpb.RangeMoveRequest,
) (*pontoonpb.RangeChangeResponse, error) {
	if err := checkPin(r.PinSeconds); err != nil {
		return nil, err
	}
	p := s.deps.Placement
	ctx, cancel := context.WithTimeout(ctx, s.deps.Timeout)
	defer cancel()
	if len(r.ScatterPrefix) > 0 {
		return s.scatter(ctx, r)
	}
	d, err := s.finder.rangeByID(ctx, r.RangeId)
	if err != nil {
		return nil, adminError(ctx, err)
	}
	at := slices.IndexFunc(d.Replicas, func(rep ids.ReplicaDesc) bool { return uint64(rep.Node) == r.From })
	if at < 0 {
		return nil, status.Errorf(codes.FailedPrecondition, "pontoon: range %d has no replica on node %x", d.ID, r.From)
	}
	if rep, ok := d.On(ids.NodeID(r.To)); r.To == 0 || ok && !rep.Learner {
		return nil, status.Errorf(codes.FailedPrecondition, "pontoon: range %d already has a replica on node %x", d.ID, r.To)
	}
	after := *d
	after.Replicas = slices.DeleteFunc(slices.Clone(d.Replicas), func(rep ids.ReplicaDesc) bool {
		return uint64(rep.Node) == r.From || uint64(rep.Node) == r.To
	})
	after.Replicas = append(after.Replicas, ids.ReplicaDesc{Node: ids.NodeID(r.To), Replica: d.NewReplica()})
	resp := changed(descs{d}, descs{&after})
	job := newJob(s.deps.Wall.Now(), jobMove, ids.Span{})
	job.RangeId, job.From, job.To = r.RangeId, r.From, r.To
	check, err := s.checkJob(ctx, job)
	if err != nil {
		return nil, err
	}
	if !r.Preview {
		if resp.Job, err = p.PutJob(ctx, job); err != nil {
			return nil, adminError(ctx, err)
		}
	}
	s.sayMove(ctx, resp, r)
	pin := newJob(s.deps.Wall.Now(), jobPin, d.Span)
	pin.RangeId = r.RangeId
	return resp, s.pin(ctx, resp, pin, check, r.PinSeconds, r.Preview)
}

// Plan implements pontoonpb.AdminServer.
func (s *Service) Plan(ctx context.Context, q *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	q.RequestedTransfer = nil // only RangeTransfer adds to the history
	if q.Suppose != nil && len(q.Suppose.Labels) == 0 {
		return s.judge(ctx, q)
	}
	return unjudged{s}.Plan(ctx, q)
}

// JobEnd implements pontoonpb.AdminServer.
func (s *Service) JobEnd(ctx context.Context, r *pontoonpb.EndJob) (*pontoonpb.Recorded, error) {
	return askPlacement(ctx, s, func(ctx context.Context, p PlacementAdmin) (*pontoonpb.Recorded, error) {
		return &pontoonpb.Recorded{}, p.EndJob(ctx, r.Id)
	})
}

// Settings implements pontoonpb.AdminServer.
func (s *Service) Settings(ctx context.Context, r *pontoonpb.SettingsRequest) (*pontoonpb.SettingsResponse, error) {
	return askPlacement(ctx, s, func(ctx context.Context, p PlacementAdmin) (*pontoonpb.SettingsResponse, error) {
		read := p.StaleSettings
		if r.GetLinearizable() {
			read = p.CurrentSettings
		}
		all, err := read(ctx)
		resp := &pontoonpb.SettingsResponse{}
		for name, value := range all {
			if setting.RecordOf(name).Read != setting.Nobody {
				resp.Settings = append(resp.Settings, &pontoonpb.SettingRecord{Name: name, Value: value})
			}
		}
		slices.SortFunc(resp.Settings, func(a, b *pontoonpb.SettingRecord) int { return strings.Compare(a.Name, b.Name) })
		return resp, err
	})
}

// SettingPut implements pontoonpb.AdminServer.
func (s *Service) SettingPut(ctx context.Context, r *pontoonpb.SettingRecord) (*pontoonpb.Recorded, error) {
	return askPlacement(ctx, s, func(ctx context.Context, _ PlacementAdmin) (*pontoonpb.Recorded, error) {
		if r.Tenant != nil {
			return &pontoonpb.Recorded{}, s.putTenantQuota(ctx, r)
		}
		if r.FencingToken != 0 {
			return &pontoonpb.Recorded{}, s.putWithToken(ctx, r)
		}
		return &pontoonpb.Recorded{}, s.deps.Records.SettingPut(ctx, s.caller(ctx), r)
	})
}

func (s *Service) putTenantQuota(ctx context.Context, r *pontoonpb.SettingRecord) error {
	if !quota.IsSetting(r.Name) || r.FencingToken != 0 {
		return status.Errorf(codes.InvalidArgument, "pontoon: invalid setting %q: with a tenant, expected a quota and no fencing token", r.Name)
	}
	return s.deps.Tenants.Placement.PutQuota(ctx, r.Tenant, r.Name, r.Value) // the placement leader checks the value
}

func (s *Service) putWithToken(ctx context.Context, r *pontoonpb.SettingRecord) error {
	if !gate.IsClosedSetting(r.Name) {
		return status.Errorf(codes.InvalidArgument, "pontoon: the setting %q takes no fencing token: omit it", r.Name)
	}
	return s.deps.Tokens.PutSettingWithToken(ctx, r.Name, r.Value, r.FencingToken) // the placement leader checks the value
}

// FinishUpgrade implements pontoonpb.AdminServer.
func (s *Service) FinishUpgrade(
	ctx context.Context, _ *pontoonpb.FinishUpgrade,
) (*pontoonpb.Recorded, error) {
	return askPlacement(ctx, s, func(ctx context.Context, p PlacementAdmin) (*pontoonpb.Recorded, error) {
		return &pontoonpb.Recorded{}, p.FinishUpgrade(ctx)
	})
}

// askPlacement sends a request to placement, with the timeout of a client request.
func askPlacement[T proto.Message](
	ctx context.Context, s *Service, ask func(context.Context, PlacementAdmin) (T, error),
) (none T, err error) {
	ctx, cancel := context.WithTimeout(ctx, s.deps.Timeout)
	defer cancel()
	resp, err := ask(ctx, s.deps.Placement)
	if err != nil {
		return none, adminError(ctx, err)
	}
	return resp, nil
}

type descs = []*ids.Descriptor

func changed(before, after descs) *pontoonpb.RangeChangeResponse {
	return &pontoonpb.RangeChangeResponse{Before: wire.DescriptorsToProto(before), After: wire.DescriptorsToProto(after)}
}

// lookAgain is the retry policy of changes that look up their range before each attempt. A retry may succeed if the
// range has changed or is about to, or if the outcome is unknown.
func lookAgain(err error) (retry, now bool) {
	var ambiguous *ids.AmbiguousError
	code := status.Code(err)
	return errors.As(err, &ambiguous) || ids.Retryable(err) || code == codes.Unavailable ||
		code == codes.FailedPrecondition, false
}

// adminError converts an error for operators. Unlike etcd's generic errors, the result names the cause.
func adminError(ctx context.Context, err error) error {
	var ambiguous *ids.AmbiguousError
	switch {
	case errors.As(err, &ambiguous):
		return status.Errorf(codes.Unknown, "pontoon: the outcome is unknown: %v; check the cluster before you retry", err)
	case router.IsStatus(err):
		return router.Safe(err)
	case router.IsContext(err):
		return status.Error(codes.DeadlineExceeded, "pontoon: request timed out")
	case ctx.Err() != nil:
		return status.Errorf(codes.DeadlineExceeded, "pontoon: request timed out: %v", err)
	}
	return router.Safe(status.Errorf(codes.Unavailable, "pontoon: %v", err))
}
