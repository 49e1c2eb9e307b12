package stream

import (
	"context"
	"errors"
	"iter"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/allowance"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"github.com/pontoon-kv/pontoon/watch/internal/follow"
	"github.com/pontoon-kv/pontoon/watch/internal/prevkv"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Stream is one client's Watch call, with its watchers and the responses that wait to be sent. One goroutine
// sends, another receives.
type Stream struct {
	// These are set at creation.
	srv    *Server
	out    pb.Watch_WatchServer
	ctx    context.Context // ends with the call, or with the server
	header func() *pb.ResponseHeader
	client Client
	failed chan error    // capacity 1: why the call ends
	wake   chan struct{} // capacity 1: the sender has work
	taken  chan struct{} // capacity 1: the received requests were taken
	// controls has a token for each answer to a request that was not sent yet. If it is full, no more
	// requests are handled: a client may send requests and not read the answers.
	controls chan struct{}
	memory   *budget.Holding // of the watchers, and of pending create requests
	buffer   *budget.Buffer  // of the queued events: see queue.go

	admission admission
	previous  *prevkv.Reader
	grown     int64 // see noteGrowth; it belongs to the sender

	warnShed    sync.Once
	permissions permissions
	mu          streamState // taken after the mu of any fan-in
}

// streamState is what a stream's mu guards.
type streamState struct {
	sync.Mutex
	closed   bool
	replayed bool // it has queued a replay, or a cancellation in place of one; see owes
	watchers map[int64]*Watcher
	creating *Watcher // in watchers, but perhaps not acknowledged yet
	owed     int64    // bytes that shed takes from the next watchers
	nextID   int64
	queue    []item
	sending  item         // taken from queue by the sender, which clears it once it is sent
	bytes    int64        // the size of the items that were not sent yet
	gaps     int          // items with a gap; no events are queued behind them
	last     ids.Revision // the greatest revision of any event or progress notification that was queued
	held     int          // number of watchers on hold; see hold.go
	holds    uint32       // incremented whenever watchers are put on hold or cut off
	rounds   []*round
	demand   follow.Demand
	requests []*pb.WatchRequest // received, not handled yet
	taking   bool               // a goroutine handles them, and ends when there are none

	behind        []CatchUp // the watchers that wait for room in the queue
	turns         uint32    // counts the items with events that were queued
	sentSinceTurn int64     // bytes that were sent while the watchers in behind waited

	waitingPrompt, waitingSlow waitList // apart, so that a replay that waits for memory delays no other watcher
}

// item is a response that waits to be sent.
type item struct {
	w      *Watcher // nil for a reply to a request, or for progress of the whole stream
	events []*event.Released
	rev    ids.Revision // the header revision of a response with events
	bytes  int64
	large  *allowance.Shared // held until the item is sent; may be nil
	resp   *pb.WatchResponse // a complete response, sent instead of events
	token  bool              // it holds a token of Stream.controls
	all    bool              // progress of the whole stream; dropped if a watcher was put on hold since
	holds  uint32            // streamState.holds when it was queued, if all is set

	merged  bool         // its revisions are one message, instead of one each
	history bool         // its watcher was not synced
	charged bool         // it counts against the node's buffers, so it may be evicted
	gap     ids.Revision // instead of a response: the watcher's events from this revision on were evicted
}

// newItem returns a response for some whole revisions.
func newItem(w *Watcher, events []*event.Released) item {
	last := events[len(events)-1]
	it := item{w: w, events: events, rev: last.Rev, large: last.Large}
	for _, e := range events {
		it.bytes += event.Size(e.Event)
	}
	if it.large != nil {
		it.bytes = min(it.bytes, int64(event.ResponseBytes.Get())) // it is charged once for all streams
	}
	it.bytes += itemOverhead
	return it
}

// first returns the revision of the item's first event, even if it was evicted, or 0.
func (it *item) first() ids.Revision {
	if len(it.events) > 0 {
		return it.events[0].Rev
	}
	return it.gap
}

// replays reports whether the item starts with events from before its watcher was created, even if they were evicted.
func (it *item) replays() bool {
	first := it.first()
	return first > 0 && first <= it.w.created
}

// itemOverhead is the approximate size of a queued response without its events.
const itemOverhead = 128

// spareMax is the capacity of the queue that an idle stream keeps. It is small because there may be thousands
// of streams.
const spareMax = 32

// controlsMax bounds the answers to requests that wait to be sent.
const controlsMax = 64

// WakeUp makes the sender look for work. It does not block.
func (st *Stream) WakeUp() { tasks.Signal(st.wake) }

// Push queues events of a watcher, which are whole revisions. It returns -1 if all were queued, else the last
// revision that was. A watcher that is held has no space.
//
// Some clients take a response for one write. So, as in etcd, revisions are merged only if they precede the watcher's
// creation, or if it has fallen behind.
//
// Some clients resume after the revision of the last header, so no header may be ahead of events still to come. Each
// response has the revision of its last event, except that a final merged one has at least complete: the revision up to
// which no further events follow, or 0.
func (w *Watcher) Push(events []*event.Released, complete ids.Revision) (sent ids.Revision) {
	st := w.st
	if len(events) == 0 {
		return -1
	}
	srv := st.srv
	queued, count, full := ids.Revision(0), 0, false
	st.mu.Lock()
	switch {
	case w.state >= dead || st.mu.closed:
		st.mu.Unlock()
		return -1
	case w.hold != nil:
		st.mu.Unlock()
		return 0
	}
	mergeUpTo := w.created
	if w.lagging {
		mergeUpTo = math.MaxInt64
	}
	event.Cut(events, mergeUpTo, func(part []*event.Released) bool {
		if len(part) < len(events) {
			part = slices.Clone(part) // or it would keep the other parts in memory
		}
		it := newItem(w, part)
		it.merged = it.rev <= mergeUpTo
		if !st.admitLocked(&it) {
			full = true
			return false
		}
		queued = it.rev
		count += len(part)
		if it.merged && count == len(events) {
			it.rev = max(it.rev, complete)
		}
		st.mu.queue = append(st.mu.queue, it)
		st.mu.replayed = st.mu.replayed || it.replays()
		w.sent.add(srv.period.Load(), len(part))
		return true
	})
	st.mu.last = max(st.mu.last, queued)
	st.mu.Unlock()
	st.WakeUp()
	srv.countSent(events[:count])
	if full {
		return queued
	}
	return -1
}

// control queues the answer to a request. It waits while too many are queued.
func (st *Stream) control(resp *pb.WatchResponse) error {
	select {
	case st.controls <- struct{}{}:
	case <-st.ctx.Done():
		return st.ctx.Err()
	}
	st.mu.Lock()
	st.queueLocked(item{resp: resp, token: true})
	st.mu.Unlock()
	return nil
}

func (st *Stream) queueLocked(it item) {
	st.mu.queue = append(st.mu.queue, it)
	st.WakeUp()
}

func (st *Stream) headerAt(r ids.Revision) *pb.ResponseHeader {
	st.srv.cfg.Source.NoteAnswered(r)
	hd := st.header()
	hd.Revision = int64(r)
	return hd
}

// headerNow is the header of a response without a revision of its own. The revisions of a stream's headers
// never go back.
func (st *Stream) headerNow() *pb.ResponseHeader {
	st.mu.Lock()
	last := st.mu.last
	st.mu.Unlock()
	return st.headerAt(max(st.srv.cfg.Source.Current(), last))
}

// serve sends until the call ends.
func (st *Stream) serve() error {
	interval := st.srv.cfg.ProgressInterval
	ticker := time.NewTicker(jittered(interval))
	defer ticker.Stop()
	for {
		if err := st.flush(ticker.C); err != nil {
			if errors.Is(err, errFailed) {
				return <-st.failed
			}
			if errors.Is(err, ErrCut) || errors.Is(err, errRestCompacted) {
				return err
			}
			<-st.ctx.Done() // the call is over
			return st.ctx.Err()
		}
		st.Turn()
		select {
		case <-st.wake:
		case <-ticker.C:
			st.tick()
		case err := <-st.failed:
			return err
		case <-st.ctx.Done():
			return st.ctx.Err()
		}
	}
}

// flush sends until the queue is empty. One watcher can prevent that indefinitely, so the progress notifications of the
// others do not wait for it.
func (st *Stream) flush(ticks <-chan time.Time) error {
	defer st.previous.Stop()
	for batch, long := 0, false; ; batch++ {
		st.mu.Lock()
		n := len(st.mu.queue)
		if n == 0 && (long || cap(st.mu.queue) > spareMax) {
			st.mu.queue = nil
		}
		st.mu.Unlock()
		if n == 0 {
			return nil
		}
		if batch > 0 {
			select {
			case <-ticks:
				st.tick()
			default:
			}
			st.Turn()
		}
		long = long || n > spareMax
		if err := st.sendNext(n); err != nil {
			return err
		}
	}
}

// sendNext sends up to n items. It takes them from the queue one by one, so that the others can still be evicted.
func (st *Stream) sendNext(n int) error {
	defer st.previous.ForgetTimeouts()
	for it := &st.mu.sending; n > 0 && st.dequeue(it); n-- {
		if err := st.send(it); err != nil {
			return err
		}
		st.sent(it)
	}
	return nil
}

// dequeue moves the head of the queue into *it, or returns false if the queue is empty.
func (st *Stream) dequeue(it *item) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	queue := st.mu.queue
	if len(queue) == 0 {
		return false
	}
	*it, queue[0] = queue[0], item{}
	if st.mu.queue = queue[1:]; len(queue) == 1 {
		st.mu.queue = queue[:0] // reuses the slot
	}
	return true
}

// unsentLocked yields the item that is being sent, which may be empty, and then the queued ones.
func (st *Stream) unsentLocked() iter.Seq[*item] {
	return func(yield func(*item) bool) {
		more := yield(&st.mu.sending)
		for i := 0; more && i < len(st.mu.queue); i++ {
			more = yield(&st.mu.queue[i])
		}
	}
}

// sent releases what a response held: its token and its bytes. It empties the item.
func (st *Stream) sent(it *item) {
	if it.token {
		<-st.controls
	}
	var resume []CatchUp
	st.mu.Lock()
	st.releaseLocked(it)
	if it.gap > 0 {
		st.mu.gaps--
	}
	if it.bytes > 0 {
		it.w.due = false // it needs no progress notification at the next tick
	}
	if len(st.mu.behind) > 0 {
		st.mu.sentSinceTurn += it.bytes
		resume = st.resumeLocked()
	}
	*it = item{}
	st.mu.Unlock()
	resumeAll(resume)
}

func (st *Stream) send(it *item) error {
	if it.gap > 0 {
		f := st.rewind(it.w, it.gap)
		f.resume()
		return nil
	}
	if err := st.awaitPermissions(it.events); err != nil {
		return err
	}
	if !st.wanted(it) {
		return nil
	}
	if it.resp != nil {
		it.resp.Header.RaftTerm = st.header().RaftTerm // events that were queued earlier may have had a later term
		return st.out.Send(it.resp)
	}
	return st.sendEvents(it)
}

// wanted reports whether a queued response should still be sent. It should not if its watcher is on hold, or was
// canceled meanwhile, because the client may already have the cancel response.
func (st *Stream) wanted(it *item) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	if it.w == nil {
		return !it.all || it.holds == st.mu.holds
	}
	if it.w.cutOff {
		return false
	}
	r := it.w.hold
	if r != nil && r.lost == 0 && len(it.events) > 0 {
		r.lost = it.events[0].Rev
	}
	return r == nil && it.w.state < gone
}

// close removes all watchers.
func (st *Stream) close() {
	st.mu.Lock()
	st.memory.Close()
	st.mu.closed = true
	watchers := make([]*Watcher, 0, len(st.mu.watchers))
	for _, w := range st.mu.watchers {
		w.state = gone
		watchers = append(watchers, w)
		if r := st.endHoldLocked(w); r != nil && r.c != nil {
			st.mu.behind = append(st.mu.behind, r.c)
		}
	}
	st.mu.watchers = nil
	for it := range st.unsentLocked() {
		st.releaseLocked(it)
	}
	st.buffer.Close()
	st.mu.queue, st.mu.rounds = nil, nil
	behind := st.mu.behind
	st.mu.behind = nil
	st.mu.Unlock()
	for _, c := range behind {
		c.Done()
	}
	for _, w := range watchers {
		st.srv.cfg.Ordering.Detach(w)
	}
	st.srv.open.Lock()
	delete(st.srv.open.streams, st)
	st.srv.open.Unlock()
	st.srv.cfg.Metrics.Watchers.Add(-float64(len(watchers)))
	st.srv.cfg.Metrics.Streams.Dec()
}
