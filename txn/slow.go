package txn

import (
	"maps"
	"math"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A batch is as slow as its slowest range. So the members that need a distant or slow range form batches of their own
// (TestTxnIgnoresDistantRange).
//
// Load slows down all ranges, and spreads their responses evenly. A range is therefore late only if it responds to a
// Prepare long after the previous range of the same attempt, and slow only if it is late several times in a row.
const (
	lateFactor = 4
	lateMargin = 10 * time.Millisecond // scheduling and an fsync can take that long
	lateStreak = 3
)

// lateRanges has the ranges that were late in their last attempt.
type lateRanges map[ids.RangeID]lateness

type lateness struct {
	streak int
	limit  time.Duration // the latency that it has exceeded
	at     time.Time
}

// observe takes the prepared parts of an attempt, in the order of their responses.
func (l lateRanges) observe(parts []*part) {
	if slices.ContainsFunc(parts, func(p *part) bool { return p.reply.Waited }) {
		return // waiting for a lock also delays the responses that share a call with it
	}
	parts = slices.DeleteFunc(slices.Clone(parts), (*part).skippedAll) // they have not logged an entry
	now := time.Now()
	maps.DeleteFunc(l, func(_ ids.RangeID, r lateness) bool { return now.Sub(r.at) > linkPeriod })
	limit := l.firstLimit(parts)
	for _, p := range parts {
		if p.took > limit {
			l[p.desc.ID] = lateness{l[p.desc.ID].streak + 1, limit, now}
			continue
		}
		delete(l, p.desc.ID)
		limit = lateFactor*p.took + lateMargin
	}
}

// firstLimit returns the latency above which even the first response of an attempt is late. There is such a limit only
// if at least half of the ranges are known to be slow, so that all of them may be distant.
func (l lateRanges) firstLimit(parts []*part) (limit time.Duration) {
	slow := 0
	for _, p := range parts {
		if l.slow(p.desc) {
			slow, limit = slow+1, max(limit, l[p.desc.ID].limit)
		}
	}
	if 2*slow < len(parts) {
		return math.MaxInt64
	}
	return limit
}

func (l lateRanges) slow(d *ids.Descriptor) bool { return l[d.ID].streak >= lateStreak }

// noteResponses is lateRanges.observe. b may be nil.
func (b *batcher) noteResponses(parts []*part) {
	if b == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.late.observe(parts)
}
