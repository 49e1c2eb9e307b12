package txn

import (
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A batch is as slow as its slowest range. So the members that need a distant or slow range form batches of their own.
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
	now, limit := time.Now(), time.Duration(0)
	maps.DeleteFunc(l, func(_ ids.RangeID, r lateness) bool { return now.Sub(r.at) > linkPeriod })
	for _, p := range parts {
		r := l[p.desc.ID]
		if limit > 0 { // otherwise no range was on time, and the last limit still applies
			r.limit = limit
		}
		if r.limit > 0 && p.took > r.limit {
			l[p.desc.ID] = lateness{r.streak + 1, r.limit, now}
			continue
		}
		delete(l, p.desc.ID)
		limit = lateFactor*p.took + lateMargin
	}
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
