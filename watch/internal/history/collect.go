package history

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/allowance"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"github.com/pontoon-kv/pontoon/watch/internal/prevkv"
	"github.com/pontoon-kv/pontoon/watch/internal/work"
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
	outline  *outline // lists the keys of the window; may be nil

	wantedBytes int64 // the size that an outlined window should have at most
}

// size is the memory that an event adds to the window. A previous version that is an event of the window counts once.
func (pl *plan) size(ev *event.Event) int64 {
	n := event.Size(ev)
	if ev.Prev != nil && ev.Prev.Rev > pl.from {
		n = event.OwnSize(ev)
	}
	switch {
	case pl.series.wide():
		return n
	case pl.series.previous:
		return n + event.FormOverhead + event.PreviousOverhead + prevkv.Room(ev)
	}
	return n + event.FormOverhead
}

// errTooWide ends the read of a wide window that exceeds its limit.
var errTooWide = errors.New("watch: too much history for a wide window")

// errTooDense ends a read that finds too many events before its reader's position. The next goes back half as far.
var errTooDense = errors.New("watch: too much history before the watcher's position")

// errTooLong ends a read that would take several windows.
var errTooLong = errors.New("watch: too much history for a window without an outline")

// RevisionError ends a read whose first revision gets no memory.
type RevisionError struct {
	Rev   ids.Revision
	Cause error // of package allowance
}

func (e *RevisionError) Error() string { return e.Cause.Error() }

// collector gathers the events of one window from its ranges, which are read concurrently.
type collector struct {
	cache *Cache
	most  int64 // the limit may grow up to this, with memory that is borrowed
	lent  bool  // limit is borrowed from the budget for history; otherwise it is only counted in the node's memory

	mu     sync.Mutex
	pl     *plan
	limit  int64 // the memory that is reserved
	cutAt  int64 // the size above which the window is shortened; at least limit
	events []*event.Event
	bytes  int64
	err    error
	trial  bool // the read fails with errTooLong, instead of shortening the window

	// These are for a revision that exceeds the limit by itself.
	reserved int64             // from Config.LargeRevisions, during the read
	bare     bool              // previous versions are dropped; streams fetch them piece by piece
	large    *allowance.Shared // held for the caller of collect
}

// newCollector reserves the first memory for a window. It returns nil if no memory is available.
func (c *Cache) newCollector(s *Set, pl *plan) *collector {
	memory := c.cfg.Memory
	k := &collector{cache: c, pl: pl, limit: 2 * c.cfg.WindowBytes}
	k.most = max(k.limit, min(c.cfg.HistoryBytes/4, memory.Most(budget.CatchUps)/2))
	if pl.series.wide() {
		k.most = min(k.most, max(int64(wideCredit.Get()), s.credit.Load()))
		k.limit = min(k.limit, k.most)
	} else { // long replays come several at once, such as one for each resource of an apiserver
		k.most = max(k.limit, min(k.most, memory.Most(budget.CatchUps)/4))
	}
	if k.lent = c.borrow(k.limit); k.lent {
		return k
	}
	k.limit = min(k.limit, memory.Most(budget.CatchUps))
	k.most = k.limit
	for !pl.series.wide() {
		if memory.Try(budget.CatchUps, k.limit) {
			return k
		}
		if !c.evict(time.Now()) { // a slow client must not stop other watchers
			break
		}
	}
	return nil
}

// collect returns the window's events in order. If they exceed the limit, the window is cut, but it keeps at least one
// revision. ahead is the size of an outline in revisions, and is updated if one is made.
func (k *collector) collect(ctx context.Context, win *Window, ahead *int64) ([]*event.Event, error) {
	defer k.cache.cfg.LargeRevisions.Release(&k.reserved)
	pl := k.pl
	switch {
	case pl.outline != nil:
		k.readOutlined(ctx, win)
	case pl.series.wide() || pl.to == pl.from+1:
		k.readEvents(ctx, pl.ranges)
	default:
		if k.try(ctx); errors.Is(k.err, errTooLong) && pl.from == pl.needed {
			k.readLong(ctx, win, ahead)
		}
	}
	if k.err != nil {
		return nil, k.err
	}
	if k.bytes > k.limit {
		k.large = k.cache.cfg.LargeRevisions.Share(k.bytes)
	}
	slices.SortFunc(k.events, event.Compare)
	if pl.series.previous {
		prevkv.Link(k.events)
	}
	return k.events, nil
}

// trialWindows is the history, in multiples of Config.WindowBytes, that a pass reads without an outline. If there is more,
// that read is wasted.
const trialWindows = 4

// try reads the window if it is short, as most are.
func (k *collector) try(ctx context.Context) {
	most := k.most
	k.trial, k.most = true, min(most, trialWindows*k.cache.cfg.WindowBytes)
	k.readEvents(ctx, k.pl.ranges)
	k.trial, k.most = false, most
}

func (k *collector) readEvents(ctx context.Context, reads []RangeRead) {
	k.cutAt = k.limit
	k.read(ctx, reads, k.pl.series.previous, k.add)
}

// read passes the events of some reads to fn, concurrently.
func (k *collector) read(ctx context.Context, reads []RangeRead, previous bool, fn func(*event.Event) bool) {
	single := k.readByNode(ctx, reads, previous, fn)
	k.overlap(len(single), false, func(i int, to ids.Revision) error {
		return k.cache.cfg.Source.VersionsOf(ctx, single[i], k.pl.from, to, previous, fn)
	})
}

// readByNode reads the ranges of each other node together. It returns those that have to be read one by one.
func (k *collector) readByNode(ctx context.Context, reads []RangeRead, previous bool, fn func(*event.Event) bool) (single []RangeRead) {
	src := k.cache.cfg.Source
	if len(k.pl.ranges) == 1 {
		return reads
	}
	byNode := map[ids.NodeID][]RangeRead{}
	for _, r := range reads {
		node := src.HistoryNode(r.Range)
		byNode[node] = append(byNode[node], r)
	}
	single = byNode[0]
	delete(byNode, 0)
	nodes := slices.Sorted(maps.Keys(byNode))
	k.overlap(len(nodes), true, func(i int, to ids.Revision) error {
		left, err := src.VersionsAt(ctx, nodes[i], byNode[nodes[i]], k.pl.from, to, previous, fn)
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
		slow = time.Since(begun) >= work.SlowRead
	}
	all := func() {
		for next() {
		}
	}
	var wg sync.WaitGroup
	// Each helper reserves memory for one page from another node, which is about twice WindowBytes.
	helpers := min(passHelpers, n-int(started.Load())-1, len(k.pl.ranges)-1)
	k.cache.cfg.Helpers.Start(&wg, helpers, budget.CatchUps, 2*k.cache.cfg.WindowBytes, all)
	all()
	wg.Wait()
}

func (k *collector) add(ev *event.Event) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	pl := k.pl
	if ev.Rev > pl.to || k.err != nil || ev.Tombstone && pl.series.noDelete {
		return k.err == nil
	}
	if k.bare {
		ev = prevkv.Without(ev)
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
	case k.trial:
		k.err = errTooLong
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
	pl, memory := k.pl, k.cache.cfg.LargeRevisions
	k.cache.evictLarge()
	err := k.cache.cfg.ReserveLarge(&k.reserved, k.bytes, 2*k.bytes)
	if err != nil && pl.series.previous && !k.bare {
		k.dropPreviousLocked()
		err = k.cache.cfg.ReserveLarge(&k.reserved, k.bytes, 2*k.bytes)
	}
	switch {
	case err == nil:
		k.cutAt = max(k.limit, k.reserved)
		return
	case pl.to > max(pl.from, pl.needed)+1:
		pl.to--
	default:
		k.err = &RevisionError{Rev: pl.to, Cause: err}
	}
	k.events, k.bytes = nil, 0
	memory.Release(&k.reserved)
}

func (k *collector) dropPreviousLocked() {
	k.bare, k.bytes = true, 0
	for i, ev := range k.events {
		k.events[i] = prevkv.Without(ev)
		k.bytes += k.pl.size(k.events[i])
	}
}

// growLocked borrows memory for the events so far, and as much again if possible.
func (k *collector) growLocked() bool {
	limit := min(2*k.bytes, k.most)
	if limit < k.bytes || !k.cache.borrow(limit-k.limit) {
		k.most = k.limit
		return false
	}
	k.limit, k.cutAt = limit, limit
	return true
}

// shorten keeps the first whole revisions of events that fit into limit, but at least one revision.
func (pl *plan) shorten(events []*event.Event, limit int64) (kept []*event.Event, bytes int64, to ids.Revision) {
	slices.SortFunc(events, event.Compare)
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
