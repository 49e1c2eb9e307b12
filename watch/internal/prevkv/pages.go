package prevkv

import (
	"bytes"
	"container/list"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/revision/deleting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/allowance"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"github.com/pontoon-kv/pontoon/watch/internal/work"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.uber.org/zap"
)

// The events of a large deletion come without their previous versions, which may be a thousand times their size. Streams
// fetch these in pages as they send. The store caches pages by revision and key, so that all watchers share them, whatever
// their spans, and whether they are synced or replay history. A page has the keys of one range, so a stream never waits
// for a range that only another one needs.

const (
	// pagesAtOnce limits the pages that a stream requests together.
	pagesAtOnce = 32
	// pagedOverhead is what an event of a page takes besides its key and previous value.
	pagedOverhead = event.Overhead + event.FormOverhead + event.PreviousOverhead
)

// page has the previous versions of some keys that one revision has deleted.
type page struct {
	rev  ids.Revision
	done chan struct{} // closed when it has been read

	// These are final once done is closed.
	events map[string]*mvccpb.Event // by addressed key; may lack requested keys
	bytes  int64
	took   time.Duration
	err    error

	// These are guarded by pageCache.mu.
	place    *list.Element // nil unless it is cached
	reserved int64         // from pageCache.memory
	used     time.Time
}

// event returns ev with its previous version, or nil if the page lacks it. p may be nil.
func (p *page) event(ev *event.Event) *mvccpb.Event {
	if p == nil || p.rev != ev.Rev || !ev.Tombstone { // a revision may also put a key that it deletes
		return nil
	}
	return p.events[string(ev.Key)]
}

type pageKey struct {
	rev ids.Revision
	key string
}

// pageCache has the pages that are being read, and those that were used recently.
type pageCache struct {
	src    Source
	memory *allowance.Allowance

	mu    sync.Mutex
	byKey map[pageKey]*page
	lru   list.List // of *page, least recently used first; without those that are being read
}

// paged reports whether a stream gets an event's previous version from a page.
func paged(ev *event.Event) bool { return deleting.Paged(ev.Tombstone, ev.Op) && ev.Prev == nil }

// fetchPaged is Store.fetch through the cache of pages. rest are the later events of the response.
func (r *Reader) fetchPaged(ctx context.Context, e *event.Released, rest []*event.Released) (*mvccpb.Event, error) {
	var from []byte // lesser keys are not requested
	for failures := 0; ; {
		p, err := r.pageFor(ctx, e, rest, from)
		if err == nil {
			select {
			case <-p.done:
				err = p.err
			case <-ctx.Done():
				return nil, &OverdueError{ev: e.Event, page: p}
			}
		}
		switch {
		case err == nil:
			r.page = p
			if ev := p.event(e.Event); ev != nil {
				return ev, nil
			}
			from = e.Key // the page has ended early, and only its first key is certain to be in the next
		case compacted(err):
			return nil, err
		case clock.Sleep(ctx, work.Backoff.Delay(failures)):
			failures++
		default:
			return nil, ctx.Err()
		}
	}
}

// pageFor returns the page in which an event was requested. On a cache miss, it requests that page, and those of the next
// events if they are in other ranges or revisions. It omits keys below from.
func (r *Reader) pageFor(ctx context.Context, e *event.Released, rest []*event.Released, from []byte) (*page, error) {
	s := r.store
	if p := s.pages.find(e.Event); p != nil {
		return p, nil
	}
	d, err := locateKey(ctx, s.cfg.Source, e.Key)
	if err != nil {
		return nil, err
	}
	size := s.cfg.AheadBytes / 2
	next, estimate := r.nextPaged(e, rest, from, size)
	needed, left := s.requestPage(d, next, estimate)
	spare := s.cfg.Memory.Most(budget.Watches) / 4 // as for helpers
	for n := 1; n < pagesAtOnce && len(left) > 0; n++ {
		d, err := locateKey(work.CachedOnly(), s.cfg.Source, left[0].Key)
		if err != nil || !s.pages.hasRoom(size) || !s.cfg.Memory.Has(budget.Watches, size+spare) {
			break
		}
		_, left = s.requestPage(d, left, size)
	}
	return needed, nil
}

// nextPaged returns e and the paged events that the stream sends after it, up to a size that it estimates from the last page.
func (r *Reader) nextPaged(e *event.Released, rest []*event.Released, from []byte, room int64) (next []*event.Released, estimate int64) {
	each := int64(pagedOverhead)
	if p := r.page; p != nil {
		each = p.bytes / int64(len(p.events))
	}
	next, estimate = []*event.Released{e}, each
	seen := 0
	for o := range r.upcoming(rest) {
		if seen++; seen > aheadEvents || estimate >= room {
			break
		}
		if paged(o.Event) && bytes.Compare(o.Key, from) >= 0 {
			next, estimate = append(next, o), estimate+max(each, int64(len(o.Key)))
		}
	}
	return next, estimate
}

// requestPage returns the page of the first event, which is in range d, and the events of other ranges or revisions. The
// read belongs to the store, because other streams may wait for it. It is charged with reserved bytes while it runs.
func (s *Store) requestPage(d *ids.Descriptor, events []*event.Released, reserved int64) (p *page, left []*event.Released) {
	own := []*event.Released{events[0]}
	for _, e := range events[1:] {
		if e.Rev == own[0].Rev && d.Span.Contains(e.Key) {
			own = append(own, e)
		} else {
			left = append(left, e)
		}
	}
	p, own = s.pages.begin(own)
	if len(own) == 0 {
		return p, left
	}
	s.cfg.Memory.Count(budget.Watches, reserved)
	s.cfg.Pool.Submit(d.ID, func(ctx context.Context) {
		defer s.cfg.Memory.Count(budget.Watches, -reserved)
		s.pages.read(ctx, d, p, own)
		s.pages.finish(p, own)
		s.cfg.Log.Debug("read a page of previous versions", zap.Int("keys", len(p.events)), zap.Error(p.err))
	})
	return p, left
}

// find returns the page in which an event was requested, or nil.
func (c *pageCache) find(ev *event.Event) *page {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.byKey[pageKey{ev.Rev, string(ev.Key)}]
	if p != nil && p.place != nil {
		p.used = time.Now()
		c.lru.MoveToBack(p.place)
	}
	return p
}

// begin returns the page of the first event. If it is new, the caller has to read it for the returned events, which
// are in no other page.
func (c *pageCache) begin(events []*event.Released) (p *page, missing []*event.Released) {
	first := events[0].Event
	c.mu.Lock()
	defer c.mu.Unlock()
	if p := c.byKey[pageKey{first.Rev, string(first.Key)}]; p != nil {
		return p, nil
	}
	if c.byKey == nil {
		c.byKey = map[pageKey]*page{}
	}
	p = &page{rev: first.Rev, done: make(chan struct{})}
	for _, e := range events {
		if key := (pageKey{p.rev, string(e.Key)}); c.byKey[key] == nil {
			c.byKey[key], missing = p, append(missing, e)
		}
	}
	return p, missing
}

// read fills a new page.
func (c *pageCache) read(ctx context.Context, d *ids.Descriptor, p *page, events []*event.Released) {
	slices.SortFunc(events, func(a, b *event.Released) int { return bytes.Compare(a.Key, b.Key) })
	keys := make([][]byte, len(events))
	for i, e := range events {
		keys[i] = e.Key
	}
	begun := time.Now()
	versions, err := c.src.PreviousPage(ctx, d, keys, p.rev)
	if err != nil {
		p.err = err
		return
	}
	p.took, p.events = time.Since(begun), make(map[string]*mvccpb.Event, len(versions))
	for _, old := range versions {
		if i, ok := slices.BinarySearchFunc(keys, old.Key, bytes.Compare); ok {
			p.events[string(old.Key)] = events[i].WithPrevious(old)
			p.bytes += int64(4*len(old.Key)+len(old.Value)) + pagedOverhead // both versions and two maps have the key
		}
	}
	if p.event(events[0].Event) == nil {
		p.err = errors.New("watch: a page lacks its first key")
	}
}

// finish caches a page that was read for some events, if there is memory, and wakes the streams that wait for it.
func (c *pageCache) finish(p *page, events []*event.Released) {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer close(p.done)
	if p.err == nil && c.reserveLocked(&p.reserved, p.bytes, p.bytes) == nil {
		p.place = c.lru.PushBack(p)
		p.used = time.Now()
	}
	for _, e := range events {
		if p.place == nil || p.event(e.Event) == nil {
			delete(c.byKey, pageKey{p.rev, string(e.Key)})
		}
	}
}

// hasRoom reports whether a page could be cached now. Otherwise, reading it ahead would be in vain.
func (c *pageCache) hasRoom(size int64) bool {
	var reserved int64
	defer c.memory.Release(&reserved)
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.reserveLocked(&reserved, size, size) == nil
}

// reserveLocked is Grow on the allowance, but makes room by evicting pages. A response pays for its own values.
func (c *pageCache) reserveLocked(reserved *int64, need, want int64) error {
	for {
		err := c.memory.Grow(reserved, need, want)
		if !errors.Is(err, allowance.ErrBusy) || c.lru.Len() == 0 {
			return err
		}
		c.dropLocked(c.lru.Front().Value.(*page))
	}
}

// expire drops the pages that were last used at or before a time.
func (c *pageCache) expire(before time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for e := c.lru.Front(); e != nil && !e.Value.(*page).used.After(before); e = c.lru.Front() {
		c.dropLocked(e.Value.(*page))
	}
	if len(c.byKey) == 0 {
		c.byKey = nil // maps do not shrink
	}
}

func (c *pageCache) dropLocked(p *page) {
	for key := range p.events {
		delete(c.byKey, pageKey{p.rev, key})
	}
	c.lru.Remove(p.place)
	p.place = nil
	c.memory.Release(&p.reserved)
}
