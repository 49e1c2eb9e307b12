package txn

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A stalled range cannot be relied on to say so: its worker may be blocked, or it may run an earlier release. So the
// coordinator of a batch detects stalls itself, from the responses that it gets anyway.

// stallMargin is how much longer than a range the coordinator waits, so that a range's own report arrives first.
const stallMargin = 500 * time.Millisecond

var errNoProgress = errors.New("the batch keeps failing")

// progress records what the attempts of a batch have achieved.
type progress struct {
	failingSince time.Time
	needed       []ids.Span // the ranges of the last attempt, or the spans without a route if it found none

	mu       sync.Mutex
	prepared map[string]time.Time // guarded by mu: when a range last prepared, by its first key
}

// stallAfter is how long a batch waits for a range that makes no progress.
func (t *transaction) stallAfter() time.Duration { return t.lockWait + stallMargin }

// layOut returns the parts of the next attempt. A batch waits only a limited time for routes.
func (t *transaction) layOut(ctx context.Context) ([]*part, error) {
	b := t.batch
	if b == nil {
		return layOut(ctx, t.s.net, &t.plan)
	}
	begun := time.Now()
	ctx, cancel := context.WithTimeout(ctx, t.stallAfter())
	defer cancel()
	parts, err := layOut(ctx, t.s.net, &t.plan)
	if err != nil {
		b.needed = t.unrouted()
		b.noteFailure(begun)
		return nil, err
	}
	b.needed = rangesOf(parts...)
	return parts, nil
}

// unrouted returns the spans around the keys of a batch that have no cached route. Their ranges are unknown, so each
// span extends to the nearest ranges that the batch does know.
func (t *transaction) unrouted() (gaps []ids.Span) {
	from, open := ids.UserSpace.Start, false
	for _, o := range t.plan.Observe { // all its keys, in order
		known, _ := t.s.leaders.Leader(o.Span.Start)
		if known.Empty() {
			open = true
			continue
		}
		if open {
			gaps = append(gaps, ids.Span{Start: from, End: known.Start})
		}
		from, open = known.End, false
	}
	if open {
		gaps = append(gaps, ids.Span{Start: from, End: ids.UserSpace.End})
	}
	return gaps
}

// lagTimer is called when a part has responded. It fires when the remaining parts of a batch count as stalled. The
// latency of that response shows how slow the cluster is now, which the batch's own timeout reflects only later.
func (a *attempt) lagTimer() <-chan time.Time {
	if a.t.batch == nil {
		return nil
	}
	return time.After(max(a.t.stallAfter(), 2*(a.s.cfg.Clock.Now()-a.begun)))
}

// markLagging marks and returns the parts that have not responded.
func (a *attempt) markLagging() (parts []*part) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, p := range a.parts {
		if p.state == partAsked {
			p.lagging = true
			parts = append(parts, p)
		}
	}
	return parts
}

// notePrepared records that a range has prepared, even if the attempt is aborted by now.
func (a *attempt) notePrepared(p *part, lagged bool) {
	b := a.t.batch
	if b == nil {
		return
	}
	if lagged && !p.reply.Waited {
		// The range was slow, not blocked by a lock. Record its latency so that the batch timeout grows. Otherwise
		// every later batch would time out on it too.
		a.s.batcher.measure(a.s.cfg.Clock.Now()-a.begun, a.t.lockWait)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.prepared == nil {
		b.prepared = map[string]time.Time{}
	}
	b.prepared[string(p.within.Start)] = time.Now()
}

func (p *progress) noteFailure(at time.Time) {
	if p.failingSince.IsZero() {
		p.failingSince = at
	}
}

// unprepared returns the needed ranges that have not prepared for some time.
func (p *progress) unprepared(d time.Duration) (spans []ids.Span) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, span := range p.needed {
		if time.Since(p.prepared[string(span.Start)]) >= d {
			spans = append(spans, span)
		}
	}
	return spans
}

// givesUp reports whether a batch should stop although its attempt is retryable. If so, it sets e.stalled to the
// stalled ranges, or replaces e with a failure that had no effect.
func (t *transaction) givesUp(e *attemptResult) bool {
	if e.stalled != nil || e.err == errLargeSpan {
		return true
	}
	b := t.batch
	b.noteFailure(time.Now())
	if time.Since(b.failingSince) < t.stallAfter() {
		return false
	}
	if e.stalled = b.unprepared(t.stallAfter()); e.stalled != nil {
		return true
	}
	if e.refused {
		return false // the batch only loses lock conflicts, which stops once it is the oldest transaction
	}
	*e = attemptResult{err: errNoProgress}
	return true
}

// blame returns what has stalled a batch. A range that has a leader may only be waiting to register a lease, so the
// members with leases leave first.
func (t *transaction) blame(stalled []ids.Span) []ids.Span {
	for _, at := range t.attachments {
		if t.leaderless == nil && slices.ContainsFunc(stalled, func(s ids.Span) bool { return s.Contains(at.Key) }) {
			return []ids.Span{ids.LeaseSpan}
		}
	}
	return stalled
}
