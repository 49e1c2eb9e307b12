package watch

import (
	"context"
	"sync"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/stream"
	"github.com/pontoon-kv/pontoon/watch/keyfilter"
)

// A feed from another node carries only the events of the spans that are watched here. So a fan-in is complete for a
// span only above the revisions that its feeds skipped before they knew of it:
//
//	first watcher of a span ──► each feed confirms it ──► history up to the skipped revision ──► synced
//
// The fan-in's other watchers do not wait for any of this.

// filterBytes limits the changes that one call sends.
var filterBytes = threshold.New("watch.filterBytes", 128<<10, 200)

// interestKey is the key and the end of a watcher.
type interestKey struct{ key, end string }

func interestOf(w *watcher) interestKey { return interestKey{w.Key, w.End} }

func (k interestKey) span() ids.Span { return (&stream.Watcher{Key: k.key, End: k.end}).Span() }

// interest is a span that some members of a fan-in watch. The fan-in's mu guards it.
type interest struct {
	watchers    int32
	unconfirmed int32        // inputs whose feeds may still skip its events
	since       ids.Revision // once confirmed, the fan-in gets all of its events above this revision
}

// completeAbove reports whether the fan-in gets all events of the span above a revision.
func (in *interest) completeAbove(pos ids.Revision) bool {
	return in != nil && in.unconfirmed == 0 && pos >= in.since
}

// addition is a change of an input's filter that is not confirmed yet.
type addition struct {
	number   uint64    // of the change, among those of the feed
	interest *interest // nil: all that the fan-in had when the input joined the feed
}

// addInterest counts a new member of the fan-in.
func (m *fanIn) addInterest(w *watcher) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if in := m.mu.interests[interestOf(w)]; in != nil {
		in.watchers++
		return
	}
	in, span := &interest{watchers: 1, since: m.mu.skipped}, w.Span()
	m.mu.interests[interestOf(w)] = in
	for _, l := range m.inputsLocked(span) {
		if l.filtered() {
			in.unconfirmed++
			l.additions = append(l.additions, addition{l.changeFilterLocked(span, false), in})
		}
	}
}

// removeInterest reverts addInterest.
func (m *fanIn) removeInterest(w *watcher) {
	m.mu.Lock()
	defer m.mu.Unlock()
	in := m.mu.interests[interestOf(w)]
	if in.watchers--; in.watchers > 0 {
		return
	}
	delete(m.mu.interests, interestOf(w))
	span := w.Span()
	for _, l := range m.inputsLocked(span) {
		l.changeFilterLocked(span, true)
	}
}

func (l *input) filtered() bool { return l.feed != nil && l.feed.sub.Filter != nil }

// changeFilterLocked passes a span to the input's feed. It returns the number of the change, or 0 if there is none.
func (l *input) changeFilterLocked(span ids.Span, remove bool) uint64 {
	if span = span.Intersect(l.span); span.Empty() || l.gone || !l.filtered() {
		return 0
	}
	return l.feed.changeFilter(keyfilter.Change{Span: span, Remove: remove})
}

// changeAllLocked is changeFilterLocked for all interests of the fan-in.
func (l *input) changeAllLocked(remove bool) (last uint64) {
	if l.filtered() {
		for key := range l.m.mu.interests {
			last = max(last, l.changeFilterLocked(key.span(), remove))
		}
	}
	return last
}

// confirmLocked handles the additions that the input's feed has confirmed.
func (l *input) confirmLocked() {
	if len(l.additions) == 0 {
		return
	}
	f := &l.feed.filter
	f.Lock()
	confirmed, applied := f.confirmed, f.applied
	f.Unlock()
	for ; len(l.additions) > 0 && l.additions[0].number <= confirmed; l.additions = l.additions[1:] {
		if in := l.additions[0].interest; in != nil {
			l.m.settleLocked(in, applied.Skipped)
		} else {
			l.readable, l.readIndex = true, applied.Index
			l.m.mu.toRead++
		}
	}
}

// abandonFilterLocked is called when an input is replaced. Its successors read everything above its resolved revision
// again, so only what its feed has skipped up to there is missing.
func (l *input) abandonFilterLocked() {
	if !l.filtered() {
		return
	}
	l.m.mu.skipped = max(l.m.mu.skipped, l.v)
	for _, a := range l.additions {
		if a.interest != nil {
			l.m.settleLocked(a.interest, l.v)
		}
	}
}

// settleLocked records that one more input delivers the events of an interest above a revision.
func (m *fanIn) settleLocked(in *interest, skipped ids.Revision) {
	in.since = max(in.since, skipped)
	if in.unconfirmed--; in.unconfirmed > 0 || len(m.mu.parked) == 0 {
		return
	}
	parked := m.mu.parked
	m.mu.parked = nil
	m.h.pool.Submit(m, func(context.Context) { // those that need no history must not queue behind others' reads
		for _, c := range parked {
			if _, more := c.enter(m); more {
				c.Schedule()
			}
		}
	})
}

// feedFilter has the changes to a feed's filter. They are sent in order, with one call in flight.
type feedFilter struct {
	sync.Mutex
	queue     []keyfilter.Change // not confirmed yet; sendFilter runs while there are any
	confirmed uint64             // the number of earlier changes
	applied   keyfilter.Applied  // the response to the last call

	// These are owned by sendFilter.
	whole  int  // the number of spans that cover the whole range
	narrow bool // the feed skips events
}

// changeFilter queues a change, and returns its number.
func (f *feed) changeFilter(c keyfilter.Change) uint64 {
	q := &f.filter
	q.Lock()
	defer q.Unlock()
	if q.queue = append(q.queue, c); len(q.queue) == 1 {
		f.h.pool.Submit(f.id, f.sendFilter)
	}
	return q.confirmed + uint64(len(q.queue))
}

// sendFilter sends the oldest changes. It runs in the pool. A failure ends the feed, because its filter is then unknown.
func (f *feed) sendFilter(ctx context.Context) {
	q := &f.filter
	q.Lock()
	queue, applied := q.queue, q.applied
	q.Unlock()
	var changes []keyfilter.Change
	n := 0
	for bytes := 0; n < len(queue) && bytes < filterBytes.Get(); n++ {
		switch c := queue[n]; {
		case !c.Span.Covers(f.span):
			changes, bytes = append(changes, c), bytes+len(c.Span.Start)+len(c.Span.End)+64
		case c.Remove:
			q.whole--
		default:
			q.whole++
		}
	}
	if narrow := q.whole == 0; len(changes) > 0 || narrow != q.narrow {
		var err error
		if applied, err = f.sub.Filter(ctx, !narrow, changes); err != nil {
			f.sub.Cancel()
			f.Ended(err)
			return
		}
		q.narrow = narrow
	}
	q.Lock()
	if q.queue, q.confirmed, q.applied = q.queue[n:], q.confirmed+uint64(n), applied; len(q.queue) > 0 {
		f.h.pool.Submit(f.id, f.sendFilter)
	} else {
		q.queue = nil
	}
	q.Unlock()
	f.Batch(Batch{}) // has the fan-ins look at their inputs
}
