package lease

import (
	"context"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// RecentlyEnded lists the leases that have ended last in each range, whoever owned them. A lease moves from Grants to this
// list in one step, so a backup that calls Grants first misses none. Errors: those of Records.
func (s *Service) RecentlyEnded(ctx context.Context) (list []*pontoonpb.LeaseRecord, err error) {
	err = s.overRanges(ctx, ids.LeaseSpan, func(part ids.Span) (ids.Span, error) {
		var reply pontoonpb.ListLeasesReply
		// A leader of 0.9.0 lists live leases instead, which the limit keeps cheap.
		req := &pontoonpb.ListLeasesRequest{Span: wire.SpanToProto(part), Ended: true, Limit: 1}
		if err := s.records.Step(ctx, part.Start, pontoonpb.RangeCall_LIST_LEASES, req, &reply, true); err != nil {
			return part, err
		}
		list = append(list, reply.Ended...)
		if !reply.More || len(reply.Ended) == 0 {
			return ids.Span{}, nil
		}
		last := reply.Ended[len(reply.Ended)-1]
		part.Start = ids.Next(ids.EndedLeaseKey(last.Id, last.Incarnation))
		return part, nil
	})
	return list, err
}
