package lease

import (
	"context"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A client may use a lease if it has permission for all keys of the lease. The keys may lie in many ranges. But the
// record names the spans in which they lie, and a range registers a span in which all keys have the same permissions
// (Cover). So in most cases it is enough to check these spans.

// Reach holds the spans in which a lease could have keys when a client's permission was checked. Nil stands for
// everywhere.
type Reach struct {
	incarnation uint64
	spans       []*pontoonpb.KeySpan
	hidden      bool
}

// Incarnation returns that of the lease that was checked, or 0 if it was missing.
func (r *Reach) Incarnation() uint64 { return r.incarnation }

// Hidden reports whether the lease exists, but the request's filter hid it.
func (r *Reach) Hidden() bool { return r.hidden }

// visible replaces a record that the request's filter hides by that of a missing lease.
func visible(ctx context.Context, r *pontoonpb.LookupLeaseReply) *pontoonpb.LookupLeaseReply {
	if leaseowner.FromProto(r.Owner).Matches(leaseowner.FilterOf(ctx)) {
		return r
	}
	return &pontoonpb.LookupLeaseReply{Revision: r.Revision}
}

// Cover implements rangegroup.Leases.
func (s *Service) Cover(keys ids.Span) ids.Span {
	return s.cfg.Cover(keys)
}

// Permitted finds out whether a client has permission for all keys of a lease. check returns the refusal for
// the keys of a span, and nil if the client has permission for all of them. A lease that does not exist has
// no keys. Errors: those of Records.
//
// Keys that are attached in the same spans during the call may be missed.
func (s *Service) Permitted(
	ctx context.Context, id int64, check func(keys ids.Span) error,
) (reach *Reach, refusal, err error) {
	record, err := s.sharedLookup(ctx, id)
	if err != nil {
		return nil, nil, err
	}
	r := visible(ctx, record)
	refusal, err = s.permitted(ctx, id, r, check)
	return &Reach{r.Incarnation, r.Spans, r.Incarnation != record.Incarnation}, refusal, err
}

func (s *Service) permitted(
	ctx context.Context, id int64, r *pontoonpb.LookupLeaseReply, check func(keys ids.Span) error,
) (refusal, err error) {
	mixed := &pontoonpb.LookupLeaseReply{Incarnation: r.Incarnation}
	for _, span := range r.Spans {
		if check(wire.SpanFromProto(span)) != nil {
			mixed.Spans = append(mixed.Spans, span)
		}
	}
	if len(mixed.Spans) == 0 {
		return nil, nil
	}
	err = s.keyPages(ctx, id, mixed, func(page *pontoonpb.LeaseKeysReply) error {
		for _, key := range page.Keys {
			if refusal = check(ids.Span{Start: key, End: ids.Next(key)}); refusal != nil {
				break
			}
		}
		return refusal
	})
	if refusal != nil {
		return refusal, nil
	}
	return nil, err
}

// checkedMax limits the leases that AllPermitted checks individually. That is necessary if the client lacks permission
// for some span in which leases may have keys.
const checkedMax = 10_000

var errTooMany = status.Errorf(codes.ResourceExhausted,
	"pontoon: there are more than %d leases to check: list them as a user that may read all keys", checkedMax)

// AllPermitted is Permitted for all leases together.
func (s *Service) AllPermitted(ctx context.Context, check func(keys ids.Span) error) (refusal, err error) {
	var list []int64
	mixed := false
	err = s.list(ctx, ids.LeaseSpan, listed{spans: true}, func(r *pontoonpb.ListLeasesReply) error {
		list = append(list, r.Ids...)
		for _, span := range r.Spans {
			mixed = mixed || check(wire.SpanFromProto(span)) != nil
		}
		if mixed && len(list) > checkedMax {
			return errTooMany
		}
		return nil
	})
	if err != nil || !mixed {
		return nil, err
	}
	for _, id := range list {
		if _, refusal, err = s.Permitted(ctx, id, check); refusal != nil || err != nil {
			break
		}
	}
	return refusal, err
}

// sharedLookup returns a lease's current record. Many puts may name the same lease, so concurrent callers share a call.
func (s *Service) sharedLookup(ctx context.Context, id int64) (*pontoonpb.LookupLeaseReply, error) {
	b, _ := s.lookups.Submit(id, 0, func(*pontoonpb.LookupLeaseReply) {})
	if err := b.Wait(ctx); err != nil {
		return nil, err
	}
	return &b.Data, nil
}

func (s *Service) sendLookup(ctx context.Context, id int64, reply *pontoonpb.LookupLeaseReply) error {
	ctx, cancel := context.WithTimeout(auth.AsNode(ctx), s.cfg.Timeout)
	defer cancel()
	req := &pontoonpb.LookupLeaseRequest{Id: id, AcceptPending: true}
	return s.records.Step(ctx, ids.LeaseKey(id), pontoonpb.RangeCall_LOOKUP_LEASE, req, reply, true)
}
