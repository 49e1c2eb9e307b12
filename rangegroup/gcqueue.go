package rangegroup

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// collection is what a replica has to remove: the versions that are not needed with G = to. Those that were
// not needed with G = from are gone already. That is known only for span, and not for keys that a merge adds later.
type collection struct {
	span     ids.Span
	from, to ids.Revision
}

// gcQueue holds a node's collections in order of arrival. A replica has at most one waiting and one running.
// A running collection has one slot, and may borrow more to collect several spans at once.
type gcQueue struct {
	// lagging is set from when a replica gets a new floor before its last one is collected, until the queue is empty.
	lagging atomic.Bool

	mu               sync.Mutex
	order            []*Replica // the keys of waiting
	waiting, running map[*Replica]queuedCollection
	borrowed         int
}

type queuedCollection struct {
	collection
	since time.Duration
}

func newGCQueue() *gcQueue {
	return &gcQueue{waiting: map[*Replica]queuedCollection{}, running: map[*Replica]queuedCollection{}}
}

// push adds a collection. It takes the place of the replica's waiting one, if there is any.
func (q *gcQueue) push(r *Replica, w collection, now time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	old, waits := q.waiting[r]
	if unfinished := max(old.to, q.running[r].to); 0 < unfinished && unfinished < w.to {
		q.lagging.Store(true)
	}
	if !waits {
		old.since, q.order = now, append(q.order, r)
	}
	q.waiting[r] = queuedCollection{w, old.since}
}

// take starts the oldest collection that can run. It returns nil if no collection can, or if limit slots are in use.
func (q *gcQueue) take(limit int) (*Replica, collection) {
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.IndexFunc(q.order, func(r *Replica) bool { return q.running[r].to == 0 })
	if i < 0 || len(q.running)+q.borrowed >= limit {
		return nil, collection{}
	}
	r := q.order[i]
	q.order, q.running[r] = slices.Delete(q.order, i, i+1), q.waiting[r]
	delete(q.waiting, r)
	return r, q.running[r].collection
}

// borrow takes another slot for a running collection, unless limit slots are in use.
func (q *gcQueue) borrow(limit int) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.running)+q.borrowed >= limit {
		return false
	}
	q.borrowed++
	return true
}

func (q *gcQueue) repay() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.borrowed--
}

// done ends a replica's running collection.
func (q *gcQueue) done(r *Replica) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if delete(q.running, r); len(q.running)+len(q.waiting) == 0 {
		q.lagging.Store(false)
	}
}

// backlog returns the number of unfinished collections, and the age of the oldest.
func (q *gcQueue) backlog(now time.Duration) (n int, age time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.order) > 0 {
		age = now - q.waiting[q.order[0]].since
	}
	for _, w := range q.running {
		age = max(age, now-w.since)
	}
	return len(q.waiting) + len(q.running), age
}
