package watch

import "sync"

// runQueue has the fan-ins with work for a worker, each once.
type runQueue struct {
	mu     sync.Mutex
	cond   *sync.Cond
	fanIns []*fanIn
	closed bool
}

func (q *runQueue) init() { q.cond = sync.NewCond(&q.mu) }

func (q *runQueue) push(m *fanIn) {
	q.mu.Lock()
	q.fanIns = append(q.fanIns, m)
	q.mu.Unlock()
	q.cond.Signal()
}

// next waits for a fan-in. It returns nil if the queue is closed.
func (q *runQueue) next() *fanIn {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.fanIns) == 0 && !q.closed {
		q.cond.Wait()
	}
	if q.closed {
		return nil
	}
	m := q.fanIns[0]
	q.fanIns[0] = nil
	if q.fanIns = q.fanIns[1:]; len(q.fanIns) == 0 {
		q.fanIns = nil
	}
	return m
}

func (q *runQueue) close() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.cond.Broadcast()
}
