package stream

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"github.com/pontoon-kv/pontoon/watch/internal/prevkv"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// A stream sends its responses in order, so a previous version from a lost range would hold up all its watchers. Instead
// the one watcher is postponed: its unsent responses are dropped, and it catches up from the first of them once the
// version can be read.

// FetchWaitMs is how long a stream waits for a previous version. It exceeds the backlog that a cold disk may have.
var FetchWaitMs = threshold.New("watch.fetchWaitMs", 2000, 10)

// withPrev returns an event with its previous version, a *CompactedError or a *prevkv.OverdueError. rest are the later events
// of the response.
func (r *response) withPrev(e *event.Released, rest []*event.Released) (*mvccpb.Event, error) {
	st, w := r.st, r.it.w
	ev := st.previous.Next(e)
	if (e.Old || w.Flags&atTenantFloor != 0) && w.StartsAtFloor(e.Event, st.srv.cfg.Source.Floor()) {
		return &e.Plain, nil
	}
	if ev != nil {
		return ev, nil
	}
	var timeout prevkv.Timeout
	if !r.continued { // nothing may come between the fragments of a revision
		timeout.Wait = time.Duration(FetchWaitMs.Get()+int(w.extraWait.Load())) * time.Millisecond
		timeout.Group = w.FanIn()
	}
	ev, err := st.previous.Fetch(e, rest, timeout)
	if compacted, ok := errors.AsType[*kvevent.CompactedError](err); ok && w.StartsAtFloor(e.Event, compacted.Floor) {
		return &e.Plain, nil // this node had not heard of the compaction
	}
	return ev, err
}

// queuedWithPrev implements prevkv.Queued.
func (st *Stream) queuedWithPrev(i int) (events []*event.Released, ok bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if i >= len(st.mu.queue) {
		return nil, false
	}
	if it := &st.mu.queue[i]; it.w != nil && it.w.Flags&PrevKV != 0 {
		events = it.events
	}
	return events, true
}

// postpone drops a response and all later ones of its watcher, until the overdue version can be read. The client
// has all of the watcher's revisions before the response, and no part of any other, so the replay leaves no gap.
func (st *Stream) postpone(it *item, overdue *prevkv.OverdueError) {
	srv, f := st.srv, st.rewind(it.w, it.first())
	if f.next == nil {
		return
	}
	c := f.handOver()
	c.Retry(f.m, func(ctx context.Context) bool {
		took, ok := srv.cfg.Previous.Probe(ctx, overdue)
		if !ok {
			return false
		}
		// If the range is merely slow, the next fetch must not time out again.
		c.Watcher().extraWait.Store(int32(2 * took.Milliseconds()))
		c.Schedule()
		return true
	})
}

// rewind is called by the sender when it skips a watcher's events from revision first on. The caller continues with the
// watcher's replacement, if there is one.
func (st *Stream) rewind(w *Watcher, first ids.Revision) (f freed) {
	st.mu.Lock()
	st.mu.holds++ // queued progress would take the client past the dropped events
	switch {
	case w.state >= dead:
		w.cutOff = true
	case w.hold != nil:
		w.hold.lost = cmp.Or(w.hold.lost, first) // the end of the hold rewinds it
	default:
		f = st.rewindLocked(w, first)
	}
	st.mu.Unlock()
	return f
}
