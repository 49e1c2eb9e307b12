package rangeclient

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/pace"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"google.golang.org/protobuf/proto"
)

// Reads reach a node in batches. A reader that arrives while a batch is in flight joins the next one, which is
// sent when the current one has returned. So batches grow with the load. On a slow network the next one is sent
// earlier: see package pace.
//
//	reader ──► next batch ──(none in flight)──► sent ──► response: all its readers continue
//
// A reader only joins a batch that has not been sent yet. So the leader makes the claim after the read started, which
// is what makes reads linearizable.

var errClosed error = &ids.UnavailableError{Reason: "shutting down"}

// batch is the content of one call: requests for claims, or gets for the other node to serve.
type batch struct {
	// Guarded by the queue until the batch is sent, then fixed.
	items []confirmItem
	index map[confirmItem]int
	gets  []*Get
	calls []*pontoonpb.GetItem // instead of items: one for each distinct get
	bytes int                  // of the requests in calls

	// Set when it is sent.
	sent   time.Time
	ctx    context.Context // of the call to another node
	cancel context.CancelFunc
	proof  *vouch.Proof // started after all readers had joined; if nil, the leader obtains the proof

	// Written before done is closed, read after. If err is set, the others must not be read.
	ended  time.Time
	claims []rangegroup.Claim
	errs   []error
	reply  *pontoonpb.GetsReply
	err    error
	done   chan struct{}
}

// add returns the index of an item in a batch. Equal items share one index.
func (b *batch) add(it confirmItem) int {
	const few = 8
	if b.index == nil {
		if i := slices.Index(b.items, it); i >= 0 {
			return i
		}
		if len(b.items) >= few {
			b.index = make(map[confirmItem]int, 4*few)
			for i, o := range b.items {
				b.index[o] = i
			}
		}
	}
	if i, ok := b.index[it]; ok {
		return i
	}
	b.items = append(b.items, it)
	if b.index != nil {
		b.index[it] = len(b.items) - 1
	}
	return len(b.items) - 1
}

// queue collects the requests of one kind for one node.
type queue struct {
	queueKey
	confirmer *confirmer
	send      func(*batch) // starts a call, which must end in finish
	timeout   time.Duration
	patience  pace.Patience
	mu        struct {
		sync.Mutex
		waiting []*batch // not sent yet; all but the last are full
		flying  []*batch // in flight, oldest first
		sending bool     // a goroutine is in pump's loop
		window  pace.Window
		crowd   pace.Crowd // only for gets
		stuckAt time.Time  // after this time, another batch may overtake those in flight
		timer   *time.Timer
		wakeAt  time.Time // when the timer fires; zero if it is not running
		closed  bool
	}
}

// add puts an item into a batch that has not been sent. Call pump afterwards.
func (q *queue) add(it confirmItem) ticket {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.addLocked(it)
}

func (q *queue) addLocked(it confirmItem) ticket {
	if q.mu.closed {
		b := &batch{err: errClosed, done: make(chan struct{})}
		close(b.done)
		return ticket{batch: b, asked: q.node}
	}
	b := q.nextLocked()
	return ticket{b, b.add(it), q.node}
}

// nextLocked returns the batch that new readers join.
func (q *queue) nextLocked() *batch {
	if n := len(q.mu.waiting); n > 0 {
		return q.mu.waiting[n-1]
	}
	return q.openLocked()
}

func (q *queue) openLocked() *batch {
	b := &batch{done: make(chan struct{})}
	q.mu.waiting = append(q.mu.waiting, b)
	return b
}

// pump sends as many waiting batches as may be sent. Only one goroutine at a time runs the loop, on behalf of all.
func (q *queue) pump() {
	q.mu.Lock()
	for len(q.mu.waiting) > 0 && !q.mu.sending && q.mayLocked() {
		b := q.takeLocked()
		q.mu.sending = true
		q.mu.Unlock()
		q.send(b)
		q.mu.Lock()
		q.mu.sending = false
	}
	q.mu.Unlock()
}

// mayLocked reports whether the first waiting batch may be sent. If not, it arranges another attempt.
func (q *queue) mayLocked() bool {
	n := len(q.mu.flying)
	if len(q.mu.waiting) > 1 { // it is full
		return true
	}
	if q.mu.window.Throttled(n) {
		return false
	}
	if n == 0 || !time.Now().Before(q.mu.stuckAt) || q.overlapsLocked(n) {
		return true
	}
	q.wakeLocked(q.mu.stuckAt)
	return false
}

// overlapsLocked reports whether a batch should go ahead while others are in flight, to save latency. If gets wait for
// the other node's CPU instead of the network, more calls would only slow it further.
func (q *queue) overlapsLocked(inFlight int) bool {
	if gets := q.confirmer.gets; q.kind == CallGets {
		return inFlight < q.mu.crowd.Limit(int(gets.outstanding.Load())) && (gets.few() || q.mu.window.Open(inFlight))
	}
	return q.mu.window.Open(inFlight)
}

// takeLocked moves the first waiting batch into flight. From then on no reader can join it.
func (q *queue) takeLocked() *batch {
	b := q.mu.waiting[0]
	q.mu.waiting = slices.Delete(q.mu.waiting, 0, 1)
	b.sent = time.Now()
	if q.node != q.confirmer.self {
		b.ctx, b.cancel = context.WithCancel(q.confirmer.ctx)
	}
	// Each batch in flight doubles the wait, so a node that has stopped responding gets few calls.
	const doublingsMax = 6
	q.mu.stuckAt = b.sent.Add(min(q.patience.Limit(0)<<min(len(q.mu.flying), doublingsMax), q.timeout/2))
	q.mu.flying = append(q.mu.flying, b)
	q.mu.window.Sent()
	q.wakeLocked(b.sent.Add(q.timeout))
	return b
}

// call sends a batch's message to the queue's node.
func (q *queue) call(b *batch, m proto.Message, done func(reply []byte, err error)) {
	payload, err := proto.Marshal(m)
	if err != nil {
		done(nil, err)
		return
	}
	q.confirmer.sender.Go(b.ctx, q.node, q.kind, payload, done)
}

// finish completes a batch, unless it has already timed out.
func (q *queue) finish(b *batch, claims []rangegroup.Claim, errs []error, err error) {
	took := time.Since(b.sent)
	q.mu.Lock()
	i := slices.Index(q.mu.flying, b)
	if i >= 0 {
		q.mu.flying = slices.Delete(q.mu.flying, i, i+1)
		if q.kind == CallGets {
			q.getsReturnedLocked(b, took)
		}
	}
	q.mu.Unlock()
	if i < 0 {
		return
	}
	if err == nil {
		q.patience.Observe(took)
	}
	b.claims, b.errs = claims, errs
	q.end(b, err)
	q.pump()
}

// end wakes all readers of a batch.
func (q *queue) end(b *batch, err error) {
	if b.cancel != nil {
		b.cancel()
	}
	b.ended, b.err = time.Now(), err
	close(b.done)
	if q.kind == CallGets {
		q.confirmer.gets.deliverGets(b)
	} else {
		q.confirmer.gets.readGets(b)
	}
}

// wakeLocked makes sure that tick runs at the given time or earlier.
func (q *queue) wakeLocked(at time.Time) {
	if !q.mu.wakeAt.IsZero() && !at.Before(q.mu.wakeAt) {
		return
	}
	q.mu.wakeAt = at
	if q.mu.timer == nil {
		q.mu.timer = time.AfterFunc(time.Until(at), q.tick)
	} else {
		q.mu.timer.Reset(time.Until(at))
	}
}

// tick fails batches that have timed out, and sends the next one if the others are stuck.
func (q *queue) tick() {
	var late []*batch
	q.mu.Lock()
	q.mu.wakeAt = time.Time{}
	for len(q.mu.flying) > 0 && time.Since(q.mu.flying[0].sent) >= q.timeout {
		late = append(late, q.mu.flying[0])
		q.mu.flying = slices.Delete(q.mu.flying, 0, 1)
	}
	if len(q.mu.flying) > 0 {
		q.wakeLocked(q.mu.flying[0].sent.Add(q.timeout))
	}
	q.mu.Unlock()
	for _, b := range late {
		q.end(b, errExpired)
	}
	q.pump()
}

// close fails all requests that wait.
func (q *queue) close() {
	q.mu.Lock()
	q.mu.closed = true
	all := slices.Concat(q.mu.flying, q.mu.waiting)
	q.mu.flying, q.mu.waiting = nil, nil
	q.mu.window.Stop()
	if q.mu.timer != nil {
		q.mu.timer.Stop()
	}
	q.mu.Unlock()
	for _, b := range all {
		q.end(b, errClosed)
	}
}
