package prevkv

import (
	"context"
	"errors"
	"iter"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"github.com/pontoon-kv/pontoon/watch/internal/work"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// The bounds of one round of read-ahead: the events that it looks at, and its concurrent fetches. A round also ends
// when it has fetched Config.AheadBytes.
const (
	aheadEvents  = 4096
	aheadFetches = 128
)

// fetchOverhead is the approximate memory of a fetch besides its value.
const fetchOverhead = 128

// Queued returns the events with prev_kv of the i-th response that a stream has queued. ok is false beyond the last.
type Queued func(i int) (events []*event.Released, ok bool)

// Reader gets the previous versions for one stream, in the order in which it sends. It belongs to the stream's sender.
type Reader struct {
	store  *Store
	ctx    context.Context // of the stream
	queued Queued

	ahead readAhead
	page  *page // the last one that was used, which need not be cached
	// overdue has the longest fetch of each group that has timed out lately, so that the timeouts of its watchers do
	// not add up.
	overdue map[any]time.Duration
}

// readAhead is a round of fetches for the responses that a stream sends next. The sender never waits for a round, only
// for the event that it needs.
type readAhead struct {
	left   int                // events of the current round that the sender has not reached
	cancel context.CancelFunc // nil: no round
	spent  atomic.Bool        // the round has reached its limit of bytes
	wg     sync.WaitGroup
	// unused is how many more events the round has fetched than the sender has passed since. If their values were forgotten
	// for lack of memory, another round would be wasted too.
	unused atomic.Int64
}

// NewReader returns the reader of a stream. The caller calls Stop when it has sent what was queued.
func (s *Store) NewReader(ctx context.Context, queued Queued) *Reader {
	return &Reader{store: s, ctx: ctx, queued: queued}
}

// Stop stops reading ahead, and forgets the last page. The reader stays usable.
func (r *Reader) Stop() {
	r.ahead.stop()
	r.page = nil
}

// ForgetTimeouts gives the groups that have timed out another chance.
func (r *Reader) ForgetTimeouts() { r.overdue = nil }

// Next returns the stream's next event with its previous version, or nil if the caller has to call Fetch.
func (r *Reader) Next(e *event.Released) *mvccpb.Event {
	r.ahead.left--
	r.ahead.unused.Add(-1)
	if ev := known(e); ev != nil {
		return ev
	}
	return r.page.event(e.Event)
}

// Timeout limits a fetch. The zero value sets no limit.
type Timeout struct {
	Wait  time.Duration
	Group any // comparable; once a fetch of a group has timed out, its next ones fail at once
}

// Fetch returns an event with its previous version, a *kvevent.CompactedError, an *OverdueError, or the error of the
// stream's context. rest are the later events of the response.
func (r *Reader) Fetch(e *event.Released, rest []*event.Released, timeout Timeout) (*mvccpb.Event, error) {
	begun := time.Now()
	ev, err := r.fetchWithin(e, rest, timeout)
	a := &r.ahead
	roundOver := a.left < 0 || a.spent.Load() && a.unused.Load() < 0
	if err == nil && !paged(e.Event) && roundOver && time.Since(begun) >= work.SlowRead {
		r.readAhead(rest, int64(len(ev.PrevKv.GetValue())))
	}
	return ev, err
}

func (r *Reader) fetchWithin(e *event.Released, rest []*event.Released, timeout Timeout) (*mvccpb.Event, error) {
	if timeout.Wait == 0 {
		return r.fetch(r.ctx, e, rest)
	}
	if 2*r.overdue[timeout.Group] > timeout.Wait {
		return nil, &OverdueError{ev: e.Event}
	}
	ctx, cancel := context.WithTimeout(r.ctx, timeout.Wait)
	defer cancel()
	ev, err := r.fetch(ctx, e, rest)
	if err == nil || ctx.Err() == nil {
		return ev, err
	}
	if r.overdue == nil {
		r.overdue = map[any]time.Duration{}
	}
	r.overdue[timeout.Group] = timeout.Wait
	if errors.As(err, new(*OverdueError)) {
		return nil, err
	}
	return nil, &OverdueError{ev: e.Event}
}

func (r *Reader) fetch(ctx context.Context, e *event.Released, rest []*event.Released) (*mvccpb.Event, error) {
	if paged(e.Event) {
		return r.fetchPaged(ctx, e, rest)
	}
	return r.store.fetch(ctx, e)
}

// upcoming yields the rest of a response's events, and then those of the queued responses.
func (r *Reader) upcoming(rest []*event.Released) iter.Seq[*event.Released] {
	return func(yield func(*event.Released) bool) {
		for i, ok := 0, true; ok && i <= aheadEvents; i++ {
			for _, e := range rest {
				if !yield(e) {
					return
				}
			}
			rest, ok = r.queued(i)
		}
	}
}

// readAhead starts a round. The size of a previous version is estimated from the last one.
func (r *Reader) readAhead(rest []*event.Released, valueBytes int64) {
	a, s := &r.ahead, r.store
	a.stop()
	var missing []*event.Released
	var next, fetched atomic.Int64
	for e := range r.upcoming(rest) {
		switch ev := known(e); {
		case paged(e.Event):
		case ev == nil:
			missing = append(missing, e)
		case e.Prev == nil:
			fetched.Add(int64(len(ev.GetPrevKv().GetValue()))) // an earlier round has already fetched it
		}
		if a.left++; a.left == aheadEvents {
			break
		}
	}
	ctx, cancel := context.WithCancel(r.ctx)
	a.cancel = cancel
	a.unused.Store(0)
	a.spent.Store(fetched.Load() > s.cfg.AheadBytes)
	each := valueBytes + fetchOverhead
	n := min(len(missing), aheadFetches, int(s.cfg.AheadBytes/each))
	if n > 0 && missing[0].Old {
		n = min(n, work.HelpersMax/2-s.cfg.Helpers.Running()) // the other half is for live events
	}
	s.cfg.Helpers.Start(&a.wg, n, budget.Watches, each, func() {
		for i := int(next.Add(1)); i <= len(missing) && !a.spent.Load(); i = int(next.Add(1)) {
			ev, err := s.fetch(ctx, missing[i-1])
			if err != nil {
				return
			}
			a.unused.Add(1)
			if fetched.Add(int64(len(ev.PrevKv.GetValue()))) > s.cfg.AheadBytes {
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
