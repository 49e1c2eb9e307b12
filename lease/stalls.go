package lease

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/breaker"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// stalls runs work under the circuit breakers of its ranges. Revocations and key listings take slots and memory that all
// ranges share, so they must not keep them while they wait for one range.
//
// Slow work has its ranges probed. While a probe is late, no new work starts in its range. Running work is canceled
// only once the probe has failed, so a range that is merely slow makes progress.
type stalls struct{ s *Service }

// await is try for a caller that waits for stalled ranges. It may call f several times.
func (b stalls) await(ctx context.Context, spans []ids.Span, f func(context.Context) error) error {
	return b.repeat(ctx, spans, func() error { return b.try(ctx, spans, f) })
}

// repeat calls f until it returns something other than a *breaker.Stall, and waits for each stall to end.
func (b stalls) repeat(ctx context.Context, spans []ids.Span, f func() error) error {
	for st := b.suspect(ctx, spans); ; {
		if st != nil {
			select {
			case <-st.Over():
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

// suspect returns a stall that work on the spans should wait for before its first attempt, or nil.
func (b stalls) suspect(ctx context.Context, spans []ids.Span) *breaker.Stall {
	return b.find(ctx, spans, b.s.cfg.Breakers.Check, breaker.Probing)
}

// try calls f, which needs the ranges of the spans. It returns a *breaker.Stall if one of them keeps f from starting or
// finishing.
func (b stalls) try(ctx context.Context, spans []ids.Span, f func(context.Context) error) error {
	if st := b.find(ctx, spans, b.s.cfg.Breakers.Of, breaker.Late); st != nil {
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
	if st, stalled := errors.AsType[*breaker.Stall](context.Cause(ctx)); stalled && err != nil {
		return st
	}
	return err
}

// monitor probes the ranges of the spans until ctx ends, or one of them fails.
func (b stalls) monitor(ctx context.Context, spans []ids.Span) error {
	for {
		if st := b.find(ctx, spans, b.s.cfg.Breakers.Probe, breaker.Failed); st != nil {
			return st
		}
		if !clock.Sleep(ctx, breaker.Interval) {
			return ctx.Err()
		}
	}
}

// find calls ask for each range of the spans, until that returns a stall that has reached a state.
func (b stalls) find(
	ctx context.Context, spans []ids.Span, ask func(*ids.Descriptor) *breaker.Stall, least breaker.State,
) *breaker.Stall {
	for _, span := range spans {
		ds, _ := b.s.records.Locate(ctx, span) // the work itself reports the error
		for _, d := range ds {
			if st := ask(d); st.State() >= least {
				return st
			}
		}
	}
	return nil
}
