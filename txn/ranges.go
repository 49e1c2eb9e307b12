package txn

import (
	"context"
	"errors"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/flow/breaker"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A transaction that needs a stuck range waits for that range's circuit breaker. Meanwhile it holds no locks in other
// ranges and no place in a batch.

var errRangeStuck = errors.New("a participant is unavailable")

// awaitRanges sets t.ranges to the ranges of some spans, and waits for those that seem stuck. It fails if ctx ends first.
//
// A forwarded transaction also fails when a breaker opens. It then waits on its client's node, so that the clients of
// one range cannot use up what this node offers to the whole cluster.
func (t *transaction) awaitRanges(ctx context.Context, spans ...[]ids.Span) error {
	breakers := t.s.cfg.Breakers
	var responded []*ids.Descriptor
	for {
		t.trips, t.ranges = breakers.Trips(), t.s.locate(ctx, spans...)
		var stalls []*breaker.Stall
		for _, d := range t.ranges {
			same := func(o *ids.Descriptor) bool { return o.ID == d.ID && o.Generation == d.Generation }
			if slices.ContainsFunc(responded, same) && breakers.Of(d).State() < breaker.Open {
				continue
			}
			if st := breakers.Check(d); st != nil {
				stalls, responded = append(stalls, st), append(responded, d)
			}
		}
		if len(stalls) == 0 {
			return nil
		}
		for _, st := range stalls {
			if !t.outlast(ctx, st) {
				t.timing.last = st
				return st
			}
		}
	}
}

// outlast waits for the end of a stall, and returns false if the transaction gives up first.
func (t *transaction) outlast(ctx context.Context, st *breaker.Stall) bool {
	var opened <-chan struct{}
	if t.forwarded() {
		opened = st.Opened()
	}
	select {
	case <-st.Over():
		return true
	case <-opened:
	case <-ctx.Done():
	}
	return false
}

// mayBeStuck reports whether a queued transaction has to call awaitRanges again.
func (t *transaction) mayBeStuck() bool {
	breakers, checked := t.s.cfg.Breakers, t.trips
	t.trips = breakers.Trips()
	return t.trips != checked && slices.ContainsFunc(t.ranges, func(d *ids.Descriptor) bool { return breakers.Check(d) != nil })
}

// locate returns the ranges of some spans, possibly with duplicates. It returns nil if one is unknown, and leaves it to
// an attempt to report that.
func (s *Service) locate(ctx context.Context, spans ...[]ids.Span) (ranges []*ids.Descriptor) {
	for _, list := range spans {
		for _, span := range list {
			if n := len(ranges); n > 0 && ranges[n-1].Span.Covers(span) {
				continue
			}
			ds, err := s.net.Locate(ctx, span)
			if err != nil {
				return nil
			}
			ranges = append(ranges, ds...)
		}
	}
	return ranges
}

// probe has the breakers find out whether the ranges of a span are stuck.
func (s *Service) probe(ctx context.Context, span ids.Span) {
	ds, _ := s.net.Locate(ctx, span) // without a route, there is nothing to probe
	for _, d := range ds {
		s.cfg.Breakers.Probe(d)
	}
}

// watchParts probes the participants that have not responded and may have no leader. Those that are merely slow are not
// probed, which would add to their load. It returns the stall of the one most likely to be stuck, or nil.
func (a *attempt) watchParts() (worst *breaker.Stall) {
	a.mu.Lock()
	silent := slices.DeleteFunc(slices.Clone(a.parts), func(p *part) bool { return p.state != partAsked })
	a.mu.Unlock()
	for _, p := range silent {
		st := a.s.cfg.Breakers.Of(p.desc)
		if a.s.net.MayBeLeaderless(p.span.Start) {
			st = a.s.cfg.Breakers.Probe(p.desc)
		}
		if st.State() > worst.State() {
			worst = st
		}
	}
	return worst
}

// rangeOf returns the range that has a key, or nil.
func rangeOf(ranges []*ids.Descriptor, key []byte) *ids.Descriptor {
	for _, d := range ranges {
		if d.Span.Contains(key) {
			return d
		}
	}
	return nil
}

func keySpan(key []byte) ids.Span { return ids.Span{Start: key, End: ids.Next(key)} }
