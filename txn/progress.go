package txn

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A batch must not wait for one range as long as a single transaction would. It gives up on a range that is silent after
// the others have responded, or that keeps rejecting it. That range becomes an obstacle.

// stallMargin is how much longer than a range the coordinator waits, so that a range's own report arrives first.
const stallMargin = 500 * time.Millisecond

var errNoProgress = errors.New("the batch keeps failing")

// progress records what the attempts of a batch have achieved.
type progress struct {
	failingSince time.Time
	needed       []ids.Span // the ranges of the last attempt

	mu       sync.Mutex
	prepared map[string]time.Time // guarded by mu: when a range last prepared, by its first key
}

// stallAfter is how long a batch waits for a range that makes no progress.
func (t *transaction) stallAfter() time.Duration { return t.lockWait + stallMargin }

// layOut returns the parts of the next attempt. A batch waits only a limited time for routes.
func (t *transaction) layOut(ctx context.Context) ([]*part, error) {
	if t.batch == nil {
		return layOut(ctx, t.s.net, &t.plan)
	}
	ctx, cancel := context.WithTimeout(ctx, t.stallAfter())
	defer cancel()
	parts, err := layOut(ctx, t.s.net, &t.plan)
	if err != nil || !t.anchorHolds(parts) {
		return nil, errAnchorMoved
	}
	t.batch.needed = rangesOf(parts...)
	return parts, nil
}

// lagTimer is called when a part has responded. It fires when the remaining parts of a batch count as stalled. The
// latency of that response shows how slow the cluster is now, which the batch's own timeout reflects only later.
func (a *attempt) lagTimer() <-chan time.Time {
	if a.t.batch == nil {
		return nil
	}
	return time.After(max(a.t.stallAfter(), 2*(a.s.cfg.Clock.Now()-a.begun)))
}

// markLagging marks, probes and returns the parts that have not responded.
func (a *attempt) markLagging() (parts []*part) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, p := range a.parts {
		if p.state == partAsked {
			p.lagging = true
			a.s.cfg.Breakers.Probe(p.desc)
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
		a.t.batcher.measure(a.t.flight, a.s.cfg.Clock.Now()-a.begun)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.prepared == nil {
		b.prepared = map[string]time.Time{}
	}
	b.prepared[string(p.desc.Span.Start)] = time.Now()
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
	if e.stalled != nil || e.err == errLargeSpan || e.err == errDeclined || e.dissolves() {
		return true
	}
	b := t.batch
	if b.failingSince.IsZero() {
		b.failingSince = time.Now()
	}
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

// blame returns what has stalled a batch. A range may only be waiting to register a lease, so the
// members with leases leave first.
func (t *transaction) blame(stalled []ids.Span) []ids.Span {
	for _, at := range t.attachments {
		if slices.ContainsFunc(stalled, func(s ids.Span) bool { return s.Contains(at.Key) }) {
			return []ids.Span{ids.LeaseSpan}
		}
	}
	return stalled
}
