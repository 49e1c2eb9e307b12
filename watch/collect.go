package watch

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// passHelpers bounds the ranges that one pass reads concurrently, besides that of its own goroutine.
const passHelpers = 32

// collector gathers the events of one window from its ranges, which are read concurrently.
type collector struct {
	w        *watcher
	versions versionsFunc
	floor    ids.Revision
	limit    int64

	mu     sync.Mutex
	pl     *plan // its end falls when the window is cut
	next   int   // the first range that is not being read yet
	events []*Event
	bytes  int64
	most   int64 // the window is cut when bytes exceeds it
	err    error
}

// collect returns the window's events in order. If they exceed limit, the window is cut at half of limit, but
// it keeps at least one revision.
func (c *catchUp) collect(ctx context.Context, pl *plan, limit int64) (events []*Event, bytes int64, err error) {
	h := c.w.st.h
	k := &collector{w: c.w, versions: h.src.Versions, floor: h.src.Floor(), limit: limit, pl: pl, most: limit}
	if c.w.flags&prevKV != 0 {
		k.versions = h.linkedVersions
	}
	readAll := func() {
		for k.readNext(ctx) {
		}
	}
	var wg sync.WaitGroup
	for begun := time.Now(); k.readNext(ctx); begun = time.Now() {
		if time.Since(begun) >= slowRead {
			// A read from another node holds a page of about two windows.
			h.startHelpers(&wg, min(passHelpers, len(pl.ranges)-k.next-1), budget.CatchUps, 2*h.cfg.WindowBytes, readAll)
			readAll()
		}
	}
	if wg.Wait(); k.err != nil {
		return nil, 0, k.err
	}
	slices.SortFunc(k.events, compare)
	return k.events, k.bytes, nil
}

// readNext reads one range. It returns false if none is left, or if a read has failed.
func (k *collector) readNext(ctx context.Context) bool {
	k.mu.Lock()
	if k.err != nil || k.next == len(k.pl.ranges) {
		k.mu.Unlock()
		return false
	}
	r, to := k.pl.ranges[k.next], k.pl.to
	k.next++
	k.mu.Unlock()
	err := k.versions(ctx, r.desc, r.span, k.pl.from, to, r.index, k.add)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.err = cmp.Or(k.err, err)
	return k.err == nil
}

func (k *collector) add(ev *Event) bool {
	if !k.w.covers(ev.Key) || !k.w.wants(ev) || compacted(ev, k.floor) {
		return true
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if pl := k.pl; ev.Rev <= pl.to {
		k.events, k.bytes = append(k.events, ev), k.bytes+pl.size(ev)
		if k.bytes > k.most && pl.to > pl.from+1 {
			k.events, k.bytes, pl.to = pl.shorten(k.events, k.limit/2)
			// One revision may be larger: do not sort again for each of its events.
			k.most = max(k.limit, 2*k.bytes)
		}
	}
	return k.err == nil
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
