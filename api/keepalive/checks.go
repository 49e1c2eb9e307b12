package keepalive

import (
	"context"
	"sync"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// checksMax limits the permission checks that run for the leases of one range. Each Queue limits those that wait.
const checksMax = 4096

// Checks runs the permission checks of renewals, with separate workers for each lease range.
type Checks struct {
	work *tasks.Group

	mu    sync.Mutex
	lanes map[ids.RangeID]*lane // guarded by mu
}

// lane is guarded by Checks.mu.
type lane struct {
	workers int
	waiting []func()
}

// NewChecks returns an idle Checks.
func NewChecks() *Checks { return &Checks{work: tasks.New(0), lanes: map[ids.RangeID]*lane{}} }

// Close waits for the remaining checks.
func (c *Checks) Close() { c.work.Close() }

// Run schedules a check without blocking. It returns false after Close.
func (c *Checks) Run(id ids.RangeID, check func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	l := c.lanes[id]
	if l == nil {
		l = &lane{}
		c.lanes[id] = l
	}
	if l.workers == checksMax {
		l.waiting = append(l.waiting, check)
		return true
	}
	started := c.work.Run(func(context.Context) {
		for f := check; f != nil; f = c.next(id, l) {
			f()
		}
	})
	if started {
		l.workers++
	}
	return started
}

// next returns a worker's next check, or nil if the worker has to exit.
func (c *Checks) next(id ids.RangeID, l *lane) (check func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(l.waiting) > 0 {
		check = l.waiting[0]
		l.waiting[0], l.waiting = nil, l.waiting[1:]
	} else if l.workers--; l.workers == 0 {
		delete(c.lanes, id)
	}
	return check
}
