// Package keepalive schedules the renewals of keep-alive streams, so that leases whose ranges are unavailable do not
// hold up the others.
package keepalive

import (
	"context"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const (
	// lateAfter is how long a renewal holds up the responses behind it.
	lateAfter = 200 * time.Millisecond
	// window limits the renewals of a stream that have no response yet. lateWindow applies instead while one is late,
	// because the next request may be for a healthy range.
	window, lateWindow = 1024, 1 << 16
	// renewalBytes is the memory of a renewal. A stream reserves it in units of freeRenewals. The first unit is covered
	// by the stream's own memory.
	renewalBytes, freeRenewals = 640, 16
)

// RenewFunc starts a renewal, and calls done once with its result. It does not block.
type RenewFunc func(id int64, done func(*pb.LeaseKeepAliveResponse, error))

// Queue holds the renewals of one stream. Responses are in the order of the requests, except that a late renewal is
// overtaken by those of other leases. One goroutine calls Add and then CloseSend, and another one calls Respond.
type Queue struct {
	renew      RenewFunc
	wake, room chan struct{} // signals to Respond and to Add
	memory     budget.Grant  // used by Add and CloseSend

	mu      sync.Mutex
	ordered []*renewal         // guarded by mu: those that are not late, oldest first
	ready   []*renewal         // guarded by mu: late ones whose response can be sent
	newest  map[int64]*renewal // guarded by mu: of each lease
	pending int                // guarded by mu: all renewals
	closed  bool               // guarded by mu
}

// renewal is guarded by Queue.mu.
type renewal struct {
	id       int64
	requests int // how many it responds to
	lateAt   time.Time
	late     bool
	next     *renewal // of the same lease
	behind   bool     // it is the next of a pending renewal
	deferred bool     // it starts when it is no longer behind

	done bool
	resp *pb.LeaseKeepAliveResponse
	err  error
}

// NewQueue returns an empty queue.
func NewQueue(memory *budget.Broker, renew RenewFunc) *Queue {
	return &Queue{
		renew: renew, wake: make(chan struct{}, 1), room: make(chan struct{}, 1), newest: map[int64]*renewal{},
		memory: memory.Hold(budget.StreamBacklog, budget.Flow{}, 0),
	}
}

// Add takes a request. It waits while the window is full or memory is short, and fails only if ctx ends.
func (q *Queue) Add(ctx context.Context, id int64) error {
	for !q.reserve() {
		select {
		case <-q.room:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if r := q.enqueue(id); r != nil {
		q.start(r)
	}
	return nil
}

// reserve reports whether there is room for another renewal.
func (q *Queue) reserve() bool {
	q.mu.Lock()
	pending, late := q.pending, q.pending-len(q.ordered)-len(q.ready)
	q.mu.Unlock()
	if pending >= lateWindow || pending >= window && late == 0 {
		return false
	}
	more := int64(pending/freeRenewals*freeRenewals)*renewalBytes - q.memory.Bytes()
	if more < 0 {
		q.memory.Return(-more)
	}
	return more <= 0 || q.memory.More(more)
}

// enqueue records a request, and returns its renewal if that has to start now.
//
// etcd's client repeats an unanswered request twice a second. The repetitions share one renewal. They cannot share the
// late one, which may have taken effect before they were sent.
func (q *Queue) enqueue(id int64) *renewal {
	q.mu.Lock()
	defer q.mu.Unlock()
	prev := q.newest[id]
	if prev != nil && prev.deferred {
		prev.requests++
		return nil
	}
	r := &renewal{id: id, requests: 1, lateAt: time.Now().Add(lateAfter)}
	q.newest[id] = r
	q.pending++
	if prev != nil {
		prev.next, r.behind, r.late, r.deferred = r, true, prev.late, prev.late
	}
	if r.deferred {
		return nil
	}
	if q.ordered = append(q.ordered, r); len(q.ordered) == 1 {
		tasks.Signal(q.wake)
	}
	return r
}

func (q *Queue) start(r *renewal) {
	q.renew(r.id, func(resp *pb.LeaseKeepAliveResponse, err error) {
		q.mu.Lock()
		defer q.mu.Unlock()
		r.done, r.resp, r.err = true, resp, err
		if r.late && !r.behind {
			q.ready = append(q.ready, r)
		}
		tasks.Signal(q.wake)
	})
}

// CloseSend reports that there are no more requests.
func (q *Queue) CloseSend() {
	q.memory.Done()
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	tasks.Signal(q.wake)
}

// Respond sends responses until all are sent after CloseSend. It returns the first error of a renewal, of send or of ctx.
func (q *Queue) Respond(ctx context.Context, send func(*pb.LeaseKeepAliveResponse) error) error {
	for {
		r, late, finished := q.take()
		switch {
		case finished:
			return nil
		case r == nil:
			select {
			case <-q.wake:
			case <-late:
			case <-ctx.Done():
				return ctx.Err()
			}
			continue
		case r.err != nil:
			return r.err
		}
		for range r.requests {
			if err := send(r.resp); err != nil {
				return err
			}
		}
		if r.next != nil && q.unblock(r.next) {
			q.start(r.next)
		}
	}
}

// take removes the next renewal to respond to, which then no longer changes. If there is none, late fires when the
// oldest one becomes late.
func (q *Queue) take() (r *renewal, late <-chan time.Time, finished bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	defer tasks.Signal(q.room)
	for len(q.ready) == 0 && len(q.ordered) > 0 {
		head := q.ordered[0]
		switch {
		case head.done && !head.behind:
			q.ready = append(q.ready, head)
		case head.behind || !time.Now().Before(head.lateAt):
			head.late = true
		default:
			return nil, time.After(time.Until(head.lateAt)), false
		}
		q.ordered[0], q.ordered = nil, q.ordered[1:]
	}
	if len(q.ready) == 0 {
		return nil, nil, q.closed && q.pending == 0
	}
	r = q.ready[0]
	q.ready[0], q.ready = nil, q.ready[1:]
	if q.pending--; r.next == nil {
		delete(q.newest, r.id)
	}
	return r, nil, false
}

// unblock records that the renewal ahead of r has its response. It reports whether r has to start now.
func (q *Queue) unblock(r *renewal) (start bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	start, r.deferred, r.behind = r.deferred, false, false
	if r.late && r.done {
		q.ready = append(q.ready, r)
	}
	return start
}
