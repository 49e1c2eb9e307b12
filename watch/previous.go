package watch

import (
	"context"
	"errors"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/diskread"
	"github.com/pontoon-kv/pontoon/internal/keyspan"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// A watcher with prev_kv gets an event's previous version from Event.Prev. The hub asks the Source to supply it while
// such watchers exist. If it is not supplied, the first stream that needs it fetches it for all. For large deletions, see
// pages.go.

// previousDemand tracks the members of a fan-in that have prev_kv. add and remove need the hub's mu.
type previousDemand struct {
	watchers int
	hull     atomic.Pointer[ids.Span] // covers their spans, and shrinks only when the last one leaves
}

func (d *previousDemand) add(w *watcher) {
	if w.flags&prevKV != 0 {
		d.watchers++
		span := keyspan.Hull(d.span(), w.span())
		d.hull.Store(&span)
	}
}

func (d *previousDemand) remove(w *watcher) {
	if w.flags&prevKV != 0 {
		if d.watchers--; d.watchers == 0 {
			d.hull.Store(nil)
		}
	}
}

func (d *previousDemand) span() ids.Span {
	if span := d.hull.Load(); span != nil {
		return *span
	}
	return ids.Span{}
}

// PreviousSpan tells the Source for which keys it should supply previous versions.
func (f *feed) PreviousSpan() (span ids.Span) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if l := f.mu.opener; l != nil {
		span = l.m.previous.span()
	}
	for _, l := range f.mu.inputs {
		span = keyspan.Hull(span, l.m.previous.span())
	}
	return span
}

// versionsFunc is Source.Versions.
type versionsFunc = func(ctx context.Context, d *ids.Descriptor, span ids.Span, from, to ids.Revision, index uint64,
	fn func(*Event) bool) error

// versions returns the Source's method for reading history, with or without previous versions.
func (h *Hub) versions(previous bool) versionsFunc {
	if src := h.history.pages.src; src != nil && previous {
		return src.VersionsWithPrevious
	}
	return h.src.Versions
}

// linkPrevious sets Prev to the key's newest version of an earlier revision, where events has one. events must be in
// order, and have all versions of their revisions. An event is replaced by a copy, because others may share it.
func linkPrevious(events []*Event) {
	type seen struct{ last, prev *Event } // prev is the previous version of last
	keys := map[string]*seen{}
	for i, ev := range events {
		s := keys[string(ev.Key)]
		switch {
		case s == nil:
			s = &seen{prev: ev.Prev}
			keys[string(ev.Key)] = s
		case s.last.Rev < ev.Rev:
			s.prev = s.last
		}
		if s.last = ev; ev.Prev != s.prev {
			linked := *ev
			linked.Prev = s.prev
			events[i] = &linked
		}
	}
}

// startsAtFloor reports whether an event is at the compaction revision, and the watcher asked to start there. As in
// etcd, it then sees only what the compaction leaves. A watcher that a compaction has overtaken gets everything, or is
// canceled.
func (w *watcher) startsAtFloor(ev *Event, floor ids.Revision) bool {
	return ev.Rev == w.start && (w.start == floor || w.flags&atTenantFloor != 0)
}

// forgetPrevious drops the previous version that was fetched for an event.
func (e *released) forgetPrevious() {
	e.prev.Lock()
	defer e.prev.Unlock()
	e.prev.event = nil
}

// oversizedMax limits oversizedPrevious. It holds a few rounds of read-ahead.
const oversizedMax = 32 << 20

// oversizedPrevious bounds the fetched previous values that are much larger than their events, as those of deletions are.
// An event keeps its previous version for other watchers, and a stalled queue or a window may hold it for long. Neither is
// charged for such a value, so the oldest ones are forgotten, and are fetched again if a watcher still needs them.
type oversizedPrevious struct {
	memory *budget.Broker

	mu      sync.Mutex
	entries []oversizedEntry // oldest first
	bytes   int64
}

type oversizedEntry struct {
	e       *released
	bytes   int64
	fetched time.Time
}

// add notes the size of an event's previous value.
func (o *oversizedPrevious) add(e *released, valueBytes int64) {
	if valueBytes <= previousRoom(e.ev)+previousOverhead {
		return
	}
	bytes := valueBytes + size(e.ev) + formOverhead + previousOverhead
	limit := min(oversizedMax, o.memory.Most(budget.Watches)/4)
	o.mu.Lock()
	defer o.mu.Unlock()
	// The newest entry stays even if it exceeds the limit, because other watchers are about to send it.
	for len(o.entries) > 0 && o.bytes+bytes > limit {
		o.dropOldestLocked()
	}
	o.entries = append(o.entries, oversizedEntry{e: e, bytes: bytes, fetched: time.Now()})
	o.bytes += bytes
	o.memory.Count(budget.Watches, bytes)
}

// expire forgets the values that were fetched at or before a time.
func (o *oversizedPrevious) expire(before time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for len(o.entries) > 0 && !o.entries[0].fetched.After(before) {
		o.dropOldestLocked()
	}
}

func (o *oversizedPrevious) dropOldestLocked() {
	oldest := o.entries[0]
	o.entries[0] = oversizedEntry{}
	o.entries = o.entries[1:]
	oldest.e.forgetPrevious()
	o.bytes -= oldest.bytes
	o.memory.Count(budget.Watches, -oldest.bytes)
}

// created reports whether the event made the key: no version was before it.
func (e *released) created() bool { return !e.ev.Tombstone && e.ev.Create == e.ev.Rev }

// known returns the event with its previous version, or nil if that has to be fetched.
func (e *released) known() *mvccpb.Event {
	if e.created() {
		return &e.plain
	}
	e.prev.Lock()
	defer e.prev.Unlock()
	if e.prev.event == nil && e.ev.Prev != nil {
		e.prev.event = e.after(e.ev.Prev)
	}
	return e.prev.event
}

// after returns the event with a previous version, which may be nil or a tombstone.
func (e *released) after(old *Event) *mvccpb.Event {
	if old == nil || old.Tombstone {
		return &e.plain
	}
	return &mvccpb.Event{Type: e.plain.Type, Kv: &e.kv, PrevKv: &mvccpb.KeyValue{
		Key: ids.EtcdKey(old.Key), ModRevision: int64(old.Rev), CreateRevision: int64(old.Create),
		Version: old.Version, Lease: old.Lease, Value: old.Value,
	}}
}

// fetch returns the event with its previous version, which is read once for all watchers. It retries after
// transient errors. An event without its previous version would say that there was none.
func (e *released) fetch(ctx context.Context, h *Hub) (*mvccpb.Event, error) {
	for {
		e.prev.Lock()
		if ev := e.prev.event; ev != nil {
			e.prev.Unlock()
			return ev, nil
		}
		busy := e.prev.busy
		if busy == nil {
			e.prev.busy = make(chan struct{})
			e.prev.Unlock()
			return e.readPrev(ctx, h)
		}
		e.prev.Unlock()
		select {
		case <-busy:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// readPrev reads the previous version for all waiting goroutines.
func (e *released) readPrev(ctx context.Context, h *Hub) (*mvccpb.Event, error) {
	ev, err := e.lookUp(ctx, h.src)
	e.prev.Lock()
	close(e.prev.busy)
	e.prev.busy, e.prev.event = nil, ev
	e.prev.Unlock()
	h.history.oversized.add(e, int64(len(ev.GetPrevKv().GetValue())))
	return ev, err
}

func (e *released) lookUp(ctx context.Context, src Source) (*mvccpb.Event, error) {
	if e.old {
		ctx = diskread.WithClass(ctx, diskread.Replays)
	}
	old, err := readPrevious(ctx, src, e.ev)
	if err != nil {
		return nil, err
	}
	return e.after(old), nil
}

// previousRoom is what a window reserves for a previous value that has to be fetched. Most updates barely change the
// size of a value.
func previousRoom(ev *Event) int64 {
	if ev.Prev != nil || ev.Create == ev.Rev {
		return 0
	}
	return int64(len(ev.Value) + len(ev.Value)/8)
}

func readPrevious(ctx context.Context, src Source, ev *Event) (*Event, error) {
	for try := 0; ; try++ {
		old, err := previousOnce(ctx, src, ev)
		var compacted *CompactedError
		if err == nil || errors.As(err, &compacted) {
			return old, err
		}
		if !clock.Sleep(ctx, backoff.Delay(try)) {
			return nil, ctx.Err()
		}
	}
}

func previousOnce(ctx context.Context, src Source, ev *Event) (*Event, error) {
	d, err := locateKey(ctx, src, ev.Key)
	if err != nil {
		return nil, err
	}
	return src.Previous(ctx, d, ev.Key, ev.Rev)
}

func locateKey(ctx context.Context, src Source, key []byte) (*ids.Descriptor, error) {
	descs, err := src.Locate(ctx, ids.Span{Start: key, End: ids.Next(key)})
	if err != nil {
		return nil, err
	}
	if len(descs) != 1 {
		return nil, errors.New("one key in several ranges")
	}
	return descs[0], nil
}

// The bounds of one round of read-ahead: the events that it looks at, and its concurrent fetches. A round also ends
// when it has fetched StreamBytes.
const (
	aheadEvents  = 4096
	aheadFetches = 128
)

// readAhead fetches previous versions for the responses that a stream sends next. The sender never waits for a round,
// only for the event that it needs. It belongs to the sender.
type readAhead struct {
	left   int                // events of the current round that the sender has not reached
	cancel context.CancelFunc // nil: no round
	spent  atomic.Bool        // the round has reached its limit of bytes
	wg     sync.WaitGroup
	// unused is how many more events the round has fetched than the sender has passed since. If their values were forgotten
	// for lack of memory, another round would be wasted too.
	unused atomic.Int64

	page    *page        // the last one that was used, which need not be cached
	unpaged ids.Revision // a revision for which a node did not serve pages
}

// upcoming yields the rest of a response's events, and then those of the queued items that need previous versions.
func (st *stream) upcoming(rest []*released) iter.Seq[*released] {
	return func(yield func(*released) bool) {
		stops := func(e *released) bool { return !yield(e) }
		for i, ok := 0, true; ok && !slices.ContainsFunc(rest, stops); i++ {
			st.mu.Lock()
			if rest, ok = nil, i < min(len(st.mu.queue), aheadEvents); ok {
				if it := &st.mu.queue[i]; it.w != nil && it.w.flags&prevKV != 0 {
					rest = it.events
				}
			}
			st.mu.Unlock()
		}
	}
}

// withPrev returns an event with its previous version, a *CompactedError or an *overdueError. rest are the later events
// of the response.
func (r *response) withPrev(e *released, rest []*released) (*mvccpb.Event, error) {
	st, w, a := r.st, r.it.w, &r.st.ahead
	a.left--
	a.unused.Add(-1)
	if (e.old || w.flags&atTenantFloor != 0) && w.startsAtFloor(e.ev, st.h.src.Floor()) {
		return &e.plain, nil
	}
	if ev := e.known(); ev != nil {
		return ev, nil
	}
	if ev := a.page.event(e.ev); ev != nil {
		return ev, nil
	}
	begun := time.Now()
	ev, err := r.fetch(e, rest)
	if compacted, ok := errors.AsType[*CompactedError](err); ok && w.startsAtFloor(e.ev, compacted.Floor) {
		return &e.plain, nil // this node had not heard of the compaction
	}
	roundOver := a.left < 0 || a.spent.Load() && a.unused.Load() < 0
	if err == nil && !st.paged(e.ev) && roundOver && time.Since(begun) >= slowRead {
		st.readAhead(rest, int64(len(ev.PrevKv.GetValue())))
	}
	return ev, err
}

// readAhead starts a round. The size of a previous version is estimated from the last one.
func (st *stream) readAhead(rest []*released, valueBytes int64) {
	a, h := &st.ahead, st.h
	a.stop()
	var missing []*released
	var next, fetched atomic.Int64
	for e := range st.upcoming(rest) {
		switch ev := e.known(); {
		case st.paged(e.ev):
		case ev == nil:
			missing = append(missing, e)
		case e.ev.Prev == nil:
			fetched.Add(int64(len(ev.GetPrevKv().GetValue()))) // an earlier round has already fetched it
		}
		if a.left++; a.left == aheadEvents {
			break
		}
	}
	ctx, cancel := context.WithCancel(st.ctx)
	a.cancel = cancel
	a.unused.Store(0)
	a.spent.Store(fetched.Load() > h.cfg.StreamBytes)
	each := valueBytes + itemOverhead
	n := min(len(missing), aheadFetches, int(h.cfg.StreamBytes/each))
	if n > 0 && missing[0].old {
		n = min(n, helpersMax/2-int(h.helpers.Load())) // the other half is for live events
	}
	h.startHelpers(&a.wg, n, budget.Watches, each, func() {
		for i := int(next.Add(1)); i <= len(missing) && !a.spent.Load(); i = int(next.Add(1)) {
			ev, err := missing[i-1].fetch(ctx, h)
			if err != nil {
				return
			}
			a.unused.Add(1)
			if fetched.Add(int64(len(ev.PrevKv.GetValue()))) > h.cfg.StreamBytes {
				a.spent.Store(true)
			}
		}
	})
}

// stop ends the current round, if any.
func (a *readAhead) stop() {
	if a.cancel != nil {
		a.cancel()
		a.wg.Wait()
		a.spent.Store(false)
	}
	a.left, a.cancel = 0, nil
}
