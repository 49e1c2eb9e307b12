package history

import (
	"bytes"
	"context"
	"errors"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
)

// Storage is ordered by key, so finding the events of some revisions means scanning the whole span. If each window did
// that, an event would cost more the more keys the span has, and the larger their values are. So a long history is
// scanned once, for keys and revisions only. That is its outline. Each window then looks up just its own keys.
//
// An outline is final, like any history at or below the frontier, and is cached and dropped like a window. It names no
// ranges, so splits and moves do not affect it. It does not delay compaction: each read of values checks the floor.

// outline lists the events of a span in (from, to].
type outline struct {
	window  *Window // its place in the cache; nil if it serves only the pass that made it
	to      ids.Revision
	changes []change       // as they were read, so those of each range are in key order
	revs    []ids.Revision // of the changes, ascending; set by index
	// eventBytes is the memory that one change took in the last window, from which the next one is sized.
	eventBytes atomic.Int64
}

// change is a revision of a key.
type change struct {
	key []byte
	rev ids.Revision
}

// changeOverhead is the size of a change without its key, including the spare capacity of slices.
const changeOverhead = 56

func (c change) size() int64 { return changeOverhead + int64(len(c.key)) }

// readKeyBytes is the size of the keys that one read lists, since they may have to be sent to another node.
var readKeyBytes = threshold.New("watch.readKeyBytes", 64<<10, 20)

// errLargeRevision ends an outline whose first revision does not fit.
var errLargeRevision = errors.New("watch: too many keys in one revision for an outline")

// readLong outlines the history of a window that has turned out too long, and reads the first part of it.
func (k *collector) readLong(ctx context.Context, win *Window, ahead *int64) {
	pl, o := k.pl, &outline{}
	o.eventBytes.Store(2 * k.bytes / int64(len(k.events))) // in a shorter window, each event may have a previous version
	k.events, k.bytes, k.err = nil, 0, nil
	pl.to = min(pl.to, pl.from+ids.Revision(*ahead))
	reads := slices.Clone(pl.ranges)
	for i := range reads {
		reads[i].KeysOnly = true
	}
	most, least := k.most, k.limit
	k.most /= 2
	k.read(ctx, reads, false, func(ev *event.Event) bool { return k.note(o, ev) })
	size := k.bytes
	k.most, k.bytes = most, 0
	switch {
	case errors.Is(k.err, errLargeRevision):
		pl.to, k.err = pl.from+1, nil
		k.readEvents(ctx, pl.ranges)
	case k.err == nil:
		o.to = pl.to
		o.index()
		// Reading keys beyond the memory limit is wasted, so the next outline aims below it.
		*ahead = int64(min(max(1, float64(pl.to-pl.from)*float64(max(most/2, least))*3/4/float64(max(1, size))), windowMax))
		size += windowOverhead + int64(len(pl.series.key)+len(pl.series.end))
		if more := max(0, size+least-k.limit); k.lent && (more == 0 || k.cache.borrow(more)) {
			k.limit += more - size
			k.cache.cacheOutline(win, o, size)
		}
		pl.outline = o
		k.readOutlined(ctx, win)
	}
}

// note adds an event to an outline. If the outline then exceeds its memory, its later half is dropped.
func (k *collector) note(o *outline, ev *event.Event) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if ev.Rev > k.pl.to || k.err != nil {
		return k.err == nil
	}
	c := change{ev.Key, ev.Rev}
	o.changes, k.bytes = append(o.changes, c), k.bytes+c.size()
	if k.bytes <= k.limit || k.growLocked() {
		return true
	}
	o.index()
	if k.pl.to = o.revs[len(o.revs)/2] - 1; k.pl.to == k.pl.from {
		k.err = errLargeRevision
	}
	o.changes = slices.DeleteFunc(o.changes, func(c change) bool {
		if c.rev > k.pl.to {
			k.bytes -= c.size()
		}
		return c.rev > k.pl.to
	})
	return k.err == nil
}

func (o *outline) index() {
	o.revs = make([]ids.Revision, len(o.changes))
	for i, c := range o.changes {
		o.revs[i] = c.rev
	}
	slices.Sort(o.revs)
}

// upTo returns the number of changes at or below a revision.
func (o *outline) upTo(rev ids.Revision) int {
	n, _ := slices.BinarySearch(o.revs, rev+1)
	return n
}

// keys returns the keys that changed in (from, to], ascending.
func (o *outline) keys(from, to ids.Revision) [][]byte {
	keys := make([][]byte, 0, o.upTo(to)-o.upTo(from))
	for _, c := range o.changes {
		if c.rev > from && c.rev <= to {
			keys = append(keys, c.key)
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	return slices.CompactFunc(keys, bytes.Equal)
}

// readOutlined reads as many whole revisions of the plan's outline as there is memory for.
func (k *collector) readOutlined(ctx context.Context, win *Window) {
	pl, o := k.pl, k.pl.outline
	pl.to = min(pl.to, o.to)
	first, end := o.upTo(pl.from), o.upTo(pl.to)
	each := max(o.eventBytes.Load(), event.Overhead+event.FormOverhead)
	for want := min(2*each*int64(end-first), k.most, pl.wantedBytes); want > k.limit; want /= 2 {
		if k.cache.borrow(want - k.limit) {
			k.limit = want
		}
	}
	bytes := min(k.limit, pl.wantedBytes) * 3 / 4 // the rest is for events that are larger than the last ones
	if n := int(max(1, bytes/each)); first+n < end {
		pl.to = o.revs[first+n-1]
	}
	k.cache.shorten(win, pl.to)
	k.readEvents(ctx, readsOf(o.keys(pl.from, pl.to), pl.ranges))
	if n := o.upTo(pl.to) - first; n > 0 && k.err == nil {
		o.eventBytes.Store(k.bytes / int64(n))
	}
}

// readsOf returns the reads for some ascending keys. ranges are ascending too, and cover them.
func readsOf(keys [][]byte, ranges []RangeRead) (reads []RangeRead) {
	for _, r := range ranges {
		for end := r.Span.End; len(keys) > 0 && bytes.Compare(keys[0], end) < 0; {
			n := 0
			for size := 0; n < len(keys) && size < readKeyBytes.Get() && bytes.Compare(keys[n], end) < 0; n++ {
				size += len(keys[n])
			}
			// The spans are disjoint, so a node that ignores the keys still returns each event once.
			r.Span, r.Keys, keys = ids.Span{Start: keys[0], End: ids.Next(keys[n-1])}, keys[:n:n], keys[n:]
			reads = append(reads, r)
		}
	}
	return reads
}

// outlineLocked returns the cached outline that contains the revision after pos, or nil. end is where a window from pos
// has to end, so that outlines stay disjoint.
func (s *Set) outlineLocked(key seriesKey, pos ids.Revision) (o *outline, end ids.Revision) {
	key.outlines = true
	series := s.windows[key]
	i := after(series, pos)
	if i == len(series) {
		return nil, math.MaxInt64
	}
	win := series[i]
	if win.from > pos {
		return nil, win.from
	}
	win.used = time.Now()
	s.cache.lru.MoveToBack(win.place)
	return win.content.outline, win.to
}

// cacheOutline keeps the outline that the pass of a window has made. The cache takes over its size, which the caller has
// borrowed. The pass counts as its first reader, so that it does not evict its own outline.
func (c *Cache) cacheOutline(of *Window, o *outline, size int64) {
	key := of.series
	key.outlines = true
	c.mu.Lock()
	defer c.mu.Unlock()
	if !of.listed { // the history has changed during the read
		c.repay(size)
		return
	}
	o.window = &Window{
		set: of.set, series: key, from: of.from, to: o.to, listed: true, used: time.Now(),
		content: &Content{to: o.to, outline: o, bytes: size},
	}
	of.outline = o
	o.window.readers.Store(1)
	o.window.place = c.lru.PushBack(o.window)
	c.cached += size
	all := of.set.windows
	all[key] = slices.Insert(all[key], after(all[key], of.from), o.window)
}

// shorten lowers the end of a window that is being read, so that watchers beyond it do not wait for it.
func (c *Cache) shorten(win *Window, to ids.Revision) {
	c.mu.Lock()
	defer c.mu.Unlock()
	win.to = to
}
