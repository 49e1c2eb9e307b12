package watch

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// A stream sends its responses in order, so a previous version from a lost range would hold up all its watchers. Instead
// the one watcher is postponed: its unsent responses are dropped, and it catches up from the first of them once the
// version can be read.

// fetchWaitMs is how long a stream waits for a previous version. It exceeds the backlog that a cold disk may have.
var fetchWaitMs = threshold.New("watch.fetchWaitMs", 2000, 10)

// overdueError says that an event's previous version was not fetched in time.
type overdueError struct {
	ev   *Event
	page *page // the page that was awaited, if any
}

func (*overdueError) Error() string { return "timed out fetching a previous version" }

// fetch returns an event of the response with its previous version. rest are the later events.
func (r *response) fetch(e *released, rest []*released) (*mvccpb.Event, error) {
	st, w := r.st, r.it.w
	fetch := func(ctx context.Context) (*mvccpb.Event, error) {
		if st.paged(e.ev) {
			return st.fetchPaged(ctx, e, rest)
		}
		return e.fetch(ctx, st.h)
	}
	if r.continued {
		return fetch(st.ctx) // nothing may come between the fragments of a revision
	}
	wait := time.Duration(fetchWaitMs.Get()+int(w.extraWait.Load())) * time.Millisecond
	if st.overdue != nil && 2*st.overdue[st.fanInOf(w)] > wait {
		return nil, &overdueError{ev: e.ev}
	}
	ctx, cancel := context.WithTimeout(st.ctx, wait)
	defer cancel()
	ev, err := fetch(ctx)
	if err == nil || ctx.Err() == nil {
		return ev, err
	}
	if st.overdue == nil {
		st.overdue = map[*fanIn]time.Duration{}
	}
	st.overdue[st.fanInOf(w)] = wait
	if errors.As(err, new(*overdueError)) {
		return nil, err
	}
	return nil, &overdueError{ev: e.ev}
}

// postpone drops a response and all later ones of its watcher, until the overdue version can be read. The client
// has all of the watcher's revisions before the response, and no part of any other, so the replay leaves no gap.
func (st *stream) postpone(it *item, overdue *overdueError) {
	h, f := st.h, st.rewind(it.w, it.first())
	if f.next == nil {
		return
	}
	c := f.handOver()
	c.retry(&f.m.previous, 0, func(ctx context.Context) bool {
		begun := time.Now()
		if _, err := previousOnce(ctx, h.src, overdue.ev); err != nil && !errors.As(err, new(*CompactedError)) {
			return false
		}
		// If the range is merely slow, the next fetch must not time out again.
		took := time.Since(begun)
		if p := overdue.page; p != nil {
			select {
			case <-p.done:
				took = max(took, p.took)
			case <-ctx.Done():
			}
		}
		c.w.extraWait.Store(int32(2 * took.Milliseconds()))
		c.schedule()
		return true
	})
}

// rewind is called by the sender when it skips a watcher's events from revision first on. The caller continues with the
// watcher's replacement, if there is one.
func (st *stream) rewind(w *watcher, first ids.Revision) (f freed) {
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
