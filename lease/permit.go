package lease

import (
	"context"
	"sync"

	"github.com/pontoon-kv/pontoon/auth"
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
}

// Cover implements rangegroup.Leases.
func (s *Service) Cover(keys ids.Span) ids.Span {
	if s.cfg.Cover == nil {
		return ids.UserSpace
	}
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
	r, err := s.lookups.join(ctx, id)
	if err != nil {
		return nil, nil, err
	}
	refusal, err = s.permitted(ctx, id, r, check)
	return &Reach{r.Incarnation, r.Spans}, refusal, err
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
	err = s.list(ctx, ids.LeaseSpan, true, func(r *pontoonpb.ListLeasesReply) error {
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

// lookups are the records that are looked up for permissions. Many puts may name the same lease. Those that
// wait at the same time share a call.
type lookups struct {
	s *Service

	mu     sync.Mutex
	leases map[int64]*lookup // guarded by mu: the lookup in flight for each lease
}

// lookup is a call, and the answer to the callers that wait for it.
type lookup struct {
	done  chan struct{} // closed at the end; then reply and err are set
	reply *pontoonpb.LookupLeaseReply
	err   error
	next  *lookup // guarded by lookups.mu: begins after this one; nil: no caller needs it
}

func (l *lookups) init(s *Service) { l.s, l.leases = s, make(map[int64]*lookup) }

// join returns a lease's record, from a lookup that begins after the call. Concurrent callers share that lookup.
func (l *lookups) join(ctx context.Context, id int64) (*pontoonpb.LookupLeaseReply, error) {
	mine := &lookup{done: make(chan struct{})}
	l.mu.Lock()
	switch now := l.leases[id]; {
	case now == nil:
		if !l.s.work.Run(func(ctx context.Context) { l.run(ctx, id, mine) }) {
			l.mu.Unlock()
			return nil, errClosing
		}
		l.leases[id] = mine
	case now.next == nil:
		now.next = mine
	default:
		mine = now.next
	}
	l.mu.Unlock()
	select {
	case <-mine.done:
		return mine.reply, mine.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// run looks up a lease until no caller needs it.
func (l *lookups) run(ctx context.Context, id int64, now *lookup) {
	for now != nil {
		within, cancel := context.WithTimeout(auth.AsNode(ctx), l.s.cfg.Timeout)
		now.reply = &pontoonpb.LookupLeaseReply{}
		req := &pontoonpb.LookupLeaseRequest{Id: id, AcceptPending: true}
		now.err = l.s.records.Step(within, ids.LeaseKey(id), pontoonpb.RangeCall_LOOKUP_LEASE, req, now.reply, true)
		cancel()
		close(now.done)
		l.mu.Lock()
		if now = now.next; now == nil {
			delete(l.leases, id)
		} else {
			l.leases[id] = now
		}
		l.mu.Unlock()
	}
}
