package watch

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// passHelpers limits the extra goroutines that read ranges concurrently for one window of history.
const passHelpers = 32

// plan describes one pass: the read of one window of history from its ranges.
type plan struct {
	series   seriesKey
	from, to ids.Revision // to is lowered if the window exceeds its memory limit
	needed   ids.Revision // the reader itself needs only the events above this revision
	spare    int64        // bytes left for events up to needed, which are read for other watchers
	ranges   []RangeRead
}

// planOf returns the plan of a new window, which a watcher is about to read.
func (m *fanIn) planOf(win *window, w *watcher) *plan {
	pl, span := &plan{series: win.series, from: win.from, to: win.to, needed: win.needed, spare: win.spare}, m.span
	if !pl.series.wide() {
		span = w.span()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, l := range m.inputsLocked(span) {
		pl.ranges = append(pl.ranges, RangeRead{Range: l.desc, Span: l.span.Intersect(span), Index: l.delivered})
	}
	if invariants.Enabled {
		invariants.Must(checkPlan(pl, span))
	}
	return pl
}

// The approximate sizes of the form in which an event is sent, and of the addition for its previous version.
const (
	formOverhead     = 256
	previousOverhead = 192
)

// size is the memory that an event adds to the window. A previous version that is an event of the window counts once.
func (pl *plan) size(ev *Event) int64 {
	n := size(ev)
	if ev.Prev != nil && ev.Prev.Rev > pl.from {
		n = ownSize(ev)
	}
	switch {
	case pl.series.wide():
		return n
	case pl.series.previous:
		return n + formOverhead + previousOverhead + previousRoom(ev)
	}
	return n + formOverhead
}

// errTooWide ends the read of a wide window that exceeds its limit.
var errTooWide = errors.New("watch: too much history for a wide window")

// errTooDense ends a read that finds too many events before its reader's position. The next goes back half as far.
var errTooDense = errors.New("watch: too much history before the watcher's position")

// revisionError ends a read whose first revision gets no memory.
type revisionError struct {
	error
	rev ids.Revision
}

// collector gathers the events of one window from its ranges, which are read concurrently.
type collector struct {
	h    *Hub
	most int64 // the limit may grow up to this, with memory that is borrowed

	mu     sync.Mutex
	pl     *plan
	limit  int64 // the memory that is reserved
	cutAt  int64 // the size above which the window is shortened; at least limit
	events []*Event
	bytes  int64
	err    error

	// These are for a revision that exceeds the limit by itself.
	reserved int64          // from Hub.largeRevisions, during the read
	bare     bool           // previous versions are dropped; streams fetch them piece by piece
	large    *largeRevision // held for the caller of collect
}

// newCollector reserves the first memory for a window. lent says that it is borrowed from the budget for history;
// otherwise it is only counted in the node's memory. The collector is nil if there is no memory.
func (h *Hub) newCollector(m *fanIn, pl *plan) (k *collector, lent bool) {
	memory := h.cfg.Memory
	k = &collector{h: h, pl: pl, limit: 2 * h.cfg.WindowBytes}
	k.most = max(k.limit, min(h.cfg.HistoryBytes/4, memory.Most(budget.CatchUps)/2))
	if pl.series.wide() {
		k.most = min(k.most, max(int64(wideCredit.Get()), m.sharing.credit.Load()))
		k.limit = min(k.limit, k.most)
	}
	if h.borrow(k.limit) {
		return k, true
	}
	k.limit = min(k.limit, memory.Most(budget.CatchUps))
	k.most = k.limit
	for !pl.series.wide() {
		if memory.Try(budget.CatchUps, k.limit) {
			return k, false
		}
		if !h.evict(true) { // a slow client must not stop other watchers
			break
		}
	}
	return nil, false
}

// nextRevisions returns the size of the next window, given the size that was allowed for this one.
func (k *collector) nextRevisions(allowed int64, cut bool) int64 {
	read, goal := int64(k.pl.to-k.pl.from), min(2*k.limit, k.most/2)
	switch {
	case cut:
		return read
	case k.bytes < goal/8:
		return min(max(allowed, 8*read), windowMax)
	}
	return int64(min(max(1, float64(read)*float64(goal)/float64(max(1, k.bytes))), windowMax))
}

// collect returns the window's events in order. If they exceed the limit, the window is cut at half of it, but it
// keeps at least one revision.
func (k *collector) collect(ctx context.Context) ([]*Event, error) {
	defer k.h.largeRevisions.release(&k.reserved)
	k.cutAt = k.limit
	from, previous := k.pl.from, k.pl.series.previous
	single := k.readByNode(ctx)
	versions := k.h.versions(previous)
	k.overlap(len(single), false, func(i int, to ids.Revision) error {
		r := single[i]
		return versions(ctx, r.Range, r.Span, from, to, r.Index, k.add)
	})
	if k.err != nil {
		return nil, k.err
	}
	if k.bytes > k.limit {
		k.large = &largeRevision{from: k.h.largeRevisions, bytes: k.bytes}
		k.large.hold()
	}
	slices.SortFunc(k.events, compare)
	if previous {
		linkPrevious(k.events)
	}
	return k.events, nil
}

// readByNode reads the ranges of each other node together. It returns those that have to be read one by one.
func (k *collector) readByNode(ctx context.Context) (single []RangeRead) {
	src := k.h.batches
	if src == nil || len(k.pl.ranges) == 1 {
		return k.pl.ranges
	}
	byNode := map[ids.NodeID][]RangeRead{}
	for _, r := range k.pl.ranges {
		node := src.HistoryNode(r.Range)
		byNode[node] = append(byNode[node], r)
	}
	single = byNode[0]
	delete(byNode, 0)
	nodes := slices.Sorted(maps.Keys(byNode))
	k.overlap(len(nodes), true, func(i int, to ids.Revision) error {
		left, err := src.VersionsAt(ctx, nodes[i], byNode[nodes[i]], k.pl.from, to, k.pl.series.previous, k.add)
		k.mu.Lock()
		defer k.mu.Unlock()
		single = append(single, left...)
		return err
	})
	return single
}

// overlap makes n reads up to the present end of the window, until one fails. It gets helpers once a read has been
// slow, or at once if the reads are known to be.
func (k *collector) overlap(n int, slow bool, read func(i int, to ids.Revision) error) {
	var started atomic.Int64
	next := func() bool {
		k.mu.Lock()
		to, failed := k.pl.to, k.err != nil
		k.mu.Unlock()
		i := int(started.Add(1)) - 1
		if failed || i >= n {
			return false
		}
		err := read(i, to)
		k.mu.Lock()
		defer k.mu.Unlock()
		k.err = cmp.Or(k.err, err)
		return true
	}
	for !slow {
		begun := time.Now()
		if !next() {
			return
		}
		slow = time.Since(begun) >= slowRead
	}
	all := func() {
		for next() {
		}
	}
	var wg sync.WaitGroup
	// Each helper reserves memory for one page from another node, which is about twice WindowBytes.
	k.h.startHelpers(&wg, min(passHelpers, n-int(started.Load())-1), budget.CatchUps, 2*k.h.cfg.WindowBytes, all)
	all()
	wg.Wait()
}

func (k *collector) add(ev *Event) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	pl := k.pl
	if ev.Rev > pl.to || k.err != nil || ev.Tombstone && pl.series.noDelete {
		return k.err == nil
	}
	if k.bare {
		ev = withoutPrevious(ev)
	}
	k.events, k.bytes = append(k.events, ev), k.bytes+pl.size(ev)
	if ev.Rev <= pl.needed {
		pl.spare -= pl.size(ev)
	}
	switch {
	case pl.spare < 0:
		k.err = errTooDense
	case k.bytes <= k.cutAt || k.growLocked():
	case pl.series.wide():
		k.err = errTooWide
	default:
		k.events, k.bytes, pl.to = pl.shorten(k.events, k.limit/2)
		if k.cutAt = k.limit; k.bytes > k.limit {
			k.reserveLocked()
		}
	}
	return k.err == nil
}

// reserveLocked finds memory for the window's only revision, which exceeds the limit. Without memory, the window ends
// before that revision, because earlier ones may still turn up.
func (k *collector) reserveLocked() {
	pl, memory := k.pl, k.h.largeRevisions
	k.h.evictLarge()
	err := k.h.history.pages.reserve(&k.reserved, k.bytes, 2*k.bytes)
	if err != nil && pl.series.previous && !k.bare {
		k.dropPreviousLocked()
		err = k.h.history.pages.reserve(&k.reserved, k.bytes, 2*k.bytes)
	}
	switch {
	case err == nil:
		k.cutAt = max(k.limit, k.reserved)
		return
	case pl.to > max(pl.from, pl.needed)+1:
		pl.to--
	default:
		k.err = &revisionError{err, pl.to}
	}
	k.events, k.bytes = nil, 0
	memory.release(&k.reserved)
}

func (k *collector) dropPreviousLocked() {
	k.bare, k.bytes = true, 0
	for i, ev := range k.events {
		k.events[i] = withoutPrevious(ev)
		k.bytes += k.pl.size(k.events[i])
	}
}

func withoutPrevious(ev *Event) *Event {
	bare := *ev
	bare.Prev = nil
	return &bare
}

// growLocked borrows memory for the events so far, and as much again if possible.
func (k *collector) growLocked() bool {
	limit := min(2*k.bytes, k.most)
	if limit < k.bytes || !k.h.borrow(limit-k.limit) {
		k.most = k.limit
		return false
	}
	k.limit, k.cutAt = limit, limit
	return true
}

// shorten keeps the first whole revisions of events that fit into limit, but at least one revision.
func (pl *plan) shorten(events []*Event, limit int64) (kept []*Event, bytes int64, to ids.Revision) {
	slices.SortFunc(events, compare)
	n, sum := 0, int64(0)
	for i, ev := range events {
		if i > 0 && ev.Rev != events[i-1].Rev {
			if sum > limit {
				break
			}
			n, bytes = i, sum
		}
		sum += pl.size(ev)
	}
	if n == 0 { // the first revision alone exceeds limit, or there is no other
		for n < len(events) && events[n].Rev == events[0].Rev {
			bytes += pl.size(events[n])
			n++
		}
	}
	to = events[n-1].Rev
	clear(events[n:])
	return events[:n], bytes, to
}
