package compactor

import (
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Policy says how much history is kept. One of the fields is 0.
type Policy struct {
	Period    time.Duration
	Revisions int64
}

const (
	// compactEvery is the least time between two compactions, unless the period is shorter. In this time a
	// node records the revision periodLooks times.
	compactEvery = time.Hour
	periodLooks  = 10
	// revisionEvery is the time between two compactions in revision mode.
	revisionEvery = 5 * time.Minute
)

// interval is the time between two calls of look.
func (a Policy) interval() time.Duration {
	if a.Period > 0 {
		return max(min(a.Period, compactEvery)/periodLooks, time.Millisecond)
	}
	return revisionEvery
}

// past is a node's record of how revisions advanced.
type past struct {
	a    Policy
	seen []sighting // in order of time; the first is old enough to compact at, or the oldest there is
	last time.Time  // time of the last compaction
}

// sighting is a revision that was current at some moment, in an epoch of the sequencer. Revisions may be
// skipped between epochs.
type sighting struct {
	at    time.Time
	epoch uint64
	rev   ids.Revision
}

// look records the current revision. It returns the revision to compact at, or 0 if there is nothing to
// compact.
func (p *past) look(now time.Time, epoch uint64, rev ids.Revision) ids.Revision {
	p.note(sighting{now, epoch, rev})
	if p.a.Revisions > 0 {
		return p.beyond(p.a.Revisions)
	}
	old := 0
	for old+1 < len(p.seen) && now.Sub(p.seen[old+1].at) >= p.a.Period {
		old++
	}
	p.seen = p.seen[old:]
	if p.last.IsZero() {
		p.last = p.seen[0].at // the first compaction waits until a whole period has passed
	}
	if now.Sub(p.seen[0].at) < p.a.Period || now.Sub(p.last) < min(p.a.Period, compactEvery) {
		return 0
	}
	return p.seen[0].rev
}

// note adds a sighting. In revision mode only the first and the last sighting of an epoch matter.
func (p *past) note(s sighting) {
	n := len(p.seen)
	if p.a.Revisions > 0 && n > 1 && p.seen[n-1].epoch == s.epoch && p.seen[n-2].epoch == s.epoch {
		p.seen[n-1] = s
		return
	}
	if p.a.Revisions > 0 && n > 1 && p.seen[n-1].rev == p.seen[n-2].rev && p.seen[n-1].epoch != s.epoch {
		p.seen = p.seen[:n-1] // it adds nothing, and an idle cluster may have any number of epochs
	}
	p.seen = append(p.seen, s)
}

// beyond returns the revision that is followed by keep newer ones, or 0 if there is none. Skipped revisions
// do not count. Those before the first sighting are taken as consecutive, as etcd takes all.
func (p *past) beyond(keep int64) ids.Revision {
	for i := len(p.seen) - 1; i > 0; i-- {
		from, to := p.seen[i-1], p.seen[i]
		if from.epoch != to.epoch {
			continue
		}
		if n := int64(to.rev - from.rev); n < keep {
			keep -= n
			continue
		}
		p.seen = p.seen[i-1:]
		return to.rev - ids.Revision(keep)
	}
	return max(p.seen[0].rev-ids.Revision(keep), 0)
}
