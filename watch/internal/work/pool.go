// Package work runs the slow tasks of package watch, such as reads from disks and other nodes, on a bounded number of
// goroutines.
package work

import (
	"container/list"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/retry"
)

// Backoff spaces the retries after consecutive failures.
var Backoff = retry.Backoff{Min: time.Millisecond, Max: 200 * time.Millisecond}

// Runner is the owner of goroutines and timers. It waits for them when it closes.
type Runner struct {
	Context context.Context // ends when the owner closes
	Go      func(func())
	After   func(time.Duration, func()) // does not call the function once the owner has closed
}

// slowTask is how long a task may keep those of other owners from starting.
const slowTask = 100 * time.Millisecond

// Pool runs tasks that may wait for disks and other nodes. Each task has an owner, such as a range or a fan-in. Owners
// take turns, and the tasks of one start in order.
//
// A lost or distant range could occupy all slots. So for an owner with nothing running, slow tasks do not count against
// the limit. That adds at most one goroutine per owner.
type Pool struct {
	runner Runner
	most   int

	mu         sync.Mutex
	owners     map[any]*taskOwner
	idle, busy list.List   // of *taskOwner: those with waiting tasks, without and with running ones
	running    []time.Time // when the running tasks started, oldest first
	starting   bool        // a new goroutine has yet to pick its task
	timed      bool        // a timer fires when a task becomes slow
	closed     bool
}

type taskOwner struct {
	key     any
	waiting []func(context.Context)
	running int
	place   *list.Element // in idle or busy, if tasks are waiting
}

// NewPool returns a pool that runs up to most tasks at once, besides the slow ones.
func NewPool(runner Runner, most int) *Pool { return &Pool{runner: runner, most: most} }

// Submit queues a task. The owner must be comparable.
func (p *Pool) Submit(owner any, f func(context.Context)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	o := p.owners[owner]
	if o == nil {
		if p.owners == nil {
			p.owners = map[any]*taskOwner{}
		}
		o = &taskOwner{key: owner}
		p.owners[owner] = o
	}
	if o.waiting = append(o.waiting, f); o.place == nil {
		p.requeueLocked(o)
	}
	p.startLocked()
}

// requeueLocked puts an owner at the end of the list in which it now belongs, if any.
func (p *Pool) requeueLocked(o *taskOwner) {
	if o.place != nil {
		p.idle.Remove(o.place) // a list ignores the elements of others
		p.busy.Remove(o.place)
		o.place = nil
	}
	switch {
	case len(o.waiting) > 0 && o.running == 0:
		o.place = p.idle.PushBack(o)
	case len(o.waiting) > 0:
		o.place = p.busy.PushBack(o)
	case o.running == 0:
		delete(p.owners, o.key)
	}
}

// startLocked adds a goroutine if a task may start. The goroutine picks the task, so that tasks start in order.
func (p *Pool) startLocked() {
	if !p.starting && p.nextLocked() != nil {
		p.starting = true
		p.runner.Go(p.work)
	}
}

// nextLocked returns the owner whose task may start now, or nil.
func (p *Pool) nextLocked() *taskOwner {
	next, full := p.idle.Front(), len(p.running) >= p.most
	if next == nil && !full {
		next = p.busy.Front()
	}
	if next == nil || p.closed {
		return nil
	}
	if full {
		if wait := slowTask - time.Since(p.running[len(p.running)-p.most]); wait > 0 {
			p.startAfterLocked(wait)
			return nil
		}
	}
	return next.Value.(*taskOwner)
}

func (p *Pool) startAfterLocked(wait time.Duration) {
	if p.timed {
		return
	}
	p.timed = true
	p.runner.After(wait, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.timed = false
		p.startLocked()
	})
}

// work runs tasks until none may start.
func (p *Pool) work() {
	p.mu.Lock()
	p.starting = false
	for o := p.nextLocked(); o != nil; o = p.nextLocked() {
		run, begun := o.waiting[0], time.Now()
		o.waiting[0] = nil
		o.waiting, o.running, p.running = o.waiting[1:], o.running+1, append(p.running, begun)
		p.requeueLocked(o)
		p.startLocked()
		p.mu.Unlock()
		run(p.runner.Context)
		p.mu.Lock()
		i := slices.IndexFunc(p.running, begun.Equal)
		o.running, p.running = o.running-1, slices.Delete(p.running, i, i+1)
		p.requeueLocked(o)
	}
	p.mu.Unlock()
}

// Close keeps further tasks from starting.
func (p *Pool) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
}

// CachedOnly returns a context in which watch.Source.Locate does not wait.
func CachedOnly() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}
