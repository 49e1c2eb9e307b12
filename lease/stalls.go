package lease

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"go.uber.org/zap"
)

// stallAfter is how long a probe may take before new work waits for it. It is also the interval between probes.
const stallAfter = 500 * time.Millisecond

// stalls is a circuit breaker for each range. Revocations and key listings take slots and memory that all ranges share,
// so they must not keep them while they wait for one range.
//
// Slow work has its ranges probed. While a probe is late, no new work starts in its range. Running work is canceled
// only once the probe has failed, so a range that is merely slow makes progress.
type stalls struct {
	s *Service

	mu     sync.Mutex
	probes map[ids.RangeID]*stall // guarded by mu
}

// stall is a range that has yet to respond to a probe. It is also the error of work that has to wait for it.
type stall struct {
	id     ids.RangeID
	key    []byte // where the probe is sent
	since  time.Time
	failed bool          // guarded by stalls.mu: a probe has failed
	over   chan struct{} // closed when the range has responded, or no longer has the key
}

func (st *stall) Error() string { return fmt.Sprintf("range %d does not respond", st.id) }

// await is try for a caller that waits for stalled ranges. It may call f several times.
func (b *stalls) await(ctx context.Context, spans []ids.Span, f func(context.Context) error) error {
	return b.repeat(ctx, spans, func() error { return b.try(ctx, spans, f) })
}

// repeat calls f until it returns something other than a *stall, and waits for each stall to end.
func (b *stalls) repeat(ctx context.Context, spans []ids.Span, f func() error) error {
	for st := b.suspect(ctx, spans); ; {
		if st != nil {
			select {
			case <-st.over:
			case <-ctx.Done():
				return ctx.Err()
			case <-b.s.work.Context().Done():
				return errClosing
			}
		}
		if err := f(); !errors.As(err, &st) {
			return err
		}
	}
}

// suspect probes a range of the spans that seems to lack quorum, and returns its stall, or nil if there is none. This
// node's view may be wrong, so callers ask only before their first attempt.
func (b *stalls) suspect(ctx context.Context, spans []ids.Span) *stall {
	return b.find(ctx, spans, func(d *ids.Descriptor, key []byte) *stall {
		if !lacksQuorum(b.s.records, d) {
			return nil
		}
		st, _ := b.probe(d.ID, key)
		return st
	})
}

// try calls f, which needs the ranges of the spans. It returns a *stall if one of them keeps f from starting or finishing.
func (b *stalls) try(ctx context.Context, spans []ids.Span, f func(context.Context) error) error {
	if st := b.find(ctx, spans, b.late); st != nil {
		return st
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	slow := time.AfterFunc(slowAfter, func() {
		b.s.work.Run(func(closing context.Context) {
			defer context.AfterFunc(closing, func() { cancel(errClosing) })()
			cancel(b.monitor(ctx, spans))
		})
	})
	defer slow.Stop()
	err := f(ctx)
	if st, stalled := errors.AsType[*stall](context.Cause(ctx)); stalled && err != nil {
		return st
	}
	return err
}

// monitor probes the ranges of the spans until ctx ends, or one of them fails.
func (b *stalls) monitor(ctx context.Context, spans []ids.Span) error {
	for {
		st := b.find(ctx, spans, func(d *ids.Descriptor, key []byte) *stall {
			if st, failed := b.probe(d.ID, key); failed {
				return st
			}
			return nil
		})
		if st != nil {
			return st
		}
		if !clock.Sleep(ctx, stallAfter) {
			return ctx.Err()
		}
	}
}

// find calls f with each range of the spans and a key in it, until f returns a stall.
func (b *stalls) find(ctx context.Context, spans []ids.Span, f func(d *ids.Descriptor, key []byte) *stall) *stall {
	for _, span := range spans {
		ds, _ := b.s.records.Locate(ctx, span) // the work itself reports the error
		for _, d := range ds {
			// After a split, the probe may be waiting for the other half.
			if st := f(d, d.Span.Intersect(span).Start); st != nil && d.Span.Contains(st.key) {
				return st
			}
		}
	}
	return nil
}

// late returns the stall of a range if its probe is late, and nil otherwise.
func (b *stalls) late(d *ids.Descriptor, _ []byte) *stall {
	b.mu.Lock()
	defer b.mu.Unlock()
	if st := b.probes[d.ID]; st != nil && time.Since(st.since) >= stallAfter {
		return st
	}
	return nil
}

// probe starts probing a range, unless that is in progress.
func (b *stalls) probe(id ids.RangeID, key []byte) (_ *stall, failed bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	st := b.probes[id]
	if st == nil {
		st = &stall{id: id, key: key, since: time.Now(), over: make(chan struct{})}
		b.probes[id] = st
		b.s.work.Run(func(ctx context.Context) { b.run(ctx, st) })
	}
	return st, st.failed
}

// run probes a range until the stall is over.
func (b *stalls) run(ctx context.Context, st *stall) {
	for b.send(ctx, st.key) != nil && b.s.records.Owner(st.key) == st.id {
		b.mu.Lock()
		first := !st.failed
		st.failed = true
		b.mu.Unlock()
		if first && ctx.Err() == nil {
			b.s.log.Warn("lease revocations wait for an unavailable range; see `pontoon cluster status`", zap.Uint64("range", uint64(st.id)))
		}
		if !clock.Sleep(ctx, stallAfter) {
			return
		}
	}
	b.mu.Lock()
	delete(b.probes, st.id)
	b.mu.Unlock()
	close(st.over)
}

// send sends a request without an effect through the pipeline of a key's range.
func (b *stalls) send(ctx context.Context, key []byte) error {
	ctx, cancel := context.WithTimeout(auth.AsNode(ctx), b.s.cfg.Timeout)
	defer cancel()
	if ids.LeaseSpan.Contains(key) {
		req := &pontoonpb.RenewLeasesRequest{}
		return b.s.records.Step(ctx, key, pontoonpb.RangeCall_RENEW_LEASES, req, &pontoonpb.RenewLeasesReply{}, true)
	}
	req := &pontoonpb.LeaseKeysRequest{Span: wire.SpanToProto(ids.Span{Start: key, End: ids.Next(key)})} // no lease has ID 0
	return b.s.records.Step(ctx, key, pontoonpb.RangeCall_LEASE_KEYS, req, &pontoonpb.LeaseKeysReply{}, true)
}
