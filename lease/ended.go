package lease

import (
	"context"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// Ended is a lease that has expired or was revoked.
type Ended struct {
	ID, TTL  int64 // TTL is in seconds
	Owner    leaseowner.Owner
	Revision ids.Revision // from which it had no keys
}

// RecentlyEnded lists the leases that have ended last in each range, whoever owned them. A lease moves from Grants to this
// list in one step, so a backup that calls Grants first misses none. Errors: those of Records.
func (s *Service) RecentlyEnded(ctx context.Context) (list []Ended, err error) {
	err = s.overRanges(ctx, ids.LeaseSpan, func(part ids.Span) (ids.Span, error) {
		var reply pontoonpb.ListLeasesReply
		// A leader of 0.9.0 lists live leases instead, which the limit keeps cheap.
		req := &pontoonpb.ListLeasesRequest{Span: wire.SpanToProto(part), Ended: true, Limit: 1}
		if err := s.records.Step(ctx, part.Start, pontoonpb.RangeCall_LIST_LEASES, req, &reply, true); err != nil {
			return part, err
		}
		for _, rec := range reply.Ended {
			list = append(list, Ended{ID: rec.Id, TTL: rec.Ttl, Owner: leaseowner.FromProto(rec.Owner), Revision: ids.Revision(rec.Ended)})
		}
		if !reply.More || len(reply.Ended) == 0 {
			return ids.Span{}, nil
		}
		last := reply.Ended[len(reply.Ended)-1]
		part.Start = ids.Next(ids.EndedLeaseKey(last.Id, last.Incarnation))
		return part, nil
	})
	return list, err
}
