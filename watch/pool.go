package watch

import (
	"context"
	"sync"
)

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

// pool runs tasks that may wait for disks and other nodes, in order of submission. It has goroutines only while it has
// tasks, and at most a fixed number.
type pool struct {
	h    *Hub // owns the goroutines
	most int

	mu      sync.Mutex
	tasks   []func(context.Context)
	running int
	closed  bool
}

func (p *pool) submit(f func(context.Context)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.tasks = append(p.tasks, f); p.running < p.most && !p.closed {
		p.running++
		p.h.wg.Go(p.work)
	}
}

// work runs tasks until none is left, or the pool is closed.
func (p *pool) work() {
	for {
		p.mu.Lock()
		if len(p.tasks) == 0 || p.closed {
			p.running--
			p.mu.Unlock()
			return
		}
		f := p.tasks[0]
		p.tasks[0] = nil
		if p.tasks = p.tasks[1:]; len(p.tasks) == 0 {
			p.tasks = nil
		}
		p.mu.Unlock()
		f(p.h.ctx)
	}
}

func (p *pool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
}
