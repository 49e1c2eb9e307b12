package txn

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A stall is forgotten when its transactions time out. But their clients retry, and each retry would hold up another
// batch, which at the hub has the transactions of the whole cluster. So for a while after a stall, the batcher checks
// the leaders of all members, and keeps those with suspect keys out of batches.
const (
	alertTime = time.Minute
	// suspectsMax is small because overload causes timeouts too, and must not end batching.
	suspectsMax = 64
)

// suspects is what the batcher remembers of recent stalls. batcher.mu guards it.
type suspects struct {
	until time.Time
	keys  map[string]bool // a transaction has failed while their range was stalled, and none has succeeded since
}

// alert reports whether there was a stall recently.
func (s *suspects) alert() bool {
	if s.keys != nil && time.Now().After(s.until) {
		s.keys = nil
	}
	return s.keys != nil
}

// noteStall starts or extends the alert.
func (s *suspects) noteStall() {
	if !s.alert() {
		s.keys = map[string]bool{}
	}
	s.until = time.Now().Add(alertTime)
}

// add records that a transaction has failed while some ranges were stalled.
func (s *suspects) add(t *transaction, stalled []ids.Span) {
	for _, o := range t.plan.Observe {
		if !slices.ContainsFunc(stalled, o.Span.Overlaps) {
			continue
		}
		if s.noteStall(); len(s.keys) < suspectsMax && !t.s.leaders.MayBeLeaderless(o.Span.Start) {
			s.keys[string(o.Span.Start)] = true
		}
	}
}

// of returns the suspect keys of a transaction.
func (s *suspects) of(t *transaction) (keys []ids.Span) {
	if len(s.keys) == 0 {
		return nil
	}
	for _, o := range t.plan.Observe {
		if s.keys[string(o.Span.Start)] {
			keys = append(keys, o.Span)
		}
	}
	return keys
}

// noteResult updates the suspects after a transaction has run alone.
func (b *batcher) noteResult(t *transaction, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err != nil && !isRefusal(err) {
		b.suspects.add(t, t.stalled)
		return
	}
	for _, key := range b.suspects.of(t) {
		delete(b.suspects.keys, string(key.Start))
	}
}
