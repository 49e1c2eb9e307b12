package tasks

import (
	"sync"
	"time"
)

// poolIdle is how long a worker waits for more work before it exits.
const poolIdle = 5 * time.Second

// Pool runs functions on goroutines that it reuses. A new goroutine starts with a small stack, and growing that can cost
// more than a short function itself. The pool has no queue and no limit, so its callers must bound their work.
type Pool struct {
	work   chan func()   // hands work to idle workers
	closed chan struct{} // closed under mu
	mu     sync.Mutex    // orders the start of a worker and Close
	wg     sync.WaitGroup
}

// NewPool returns a pool without workers.
func NewPool() *Pool {
	return &Pool{work: make(chan func()), closed: make(chan struct{})}
}

// Run has an idle worker run f, or a new one if all are busy. It does not block, and it never drops f: after Close, f gets
// a goroutine of its own.
func (p *Pool) Run(f func()) {
	select {
	case p.work <- f:
		return
	default:
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isClosed() {
		go f()
		return
	}
	p.wg.Go(func() {
		f()
		p.awaitWork()
	})
}

func (p *Pool) awaitWork() {
	idle := time.NewTimer(poolIdle)
	defer idle.Stop()
	for {
		select {
		case f := <-p.work:
			f()
			idle.Reset(poolIdle)
		case <-idle.C:
			return
		case <-p.closed:
			return
		}
	}
}

func (p *Pool) isClosed() bool {
	select {
	case <-p.closed:
		return true
	default:
		return false
	}
}

// Close waits until the workers have finished their work and exited. It may be called again.
func (p *Pool) Close() {
	p.mu.Lock()
	if !p.isClosed() {
		close(p.closed)
	}
	p.mu.Unlock()
	p.wg.Wait()
}
