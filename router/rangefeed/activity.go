package rangefeed

import (
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// activityRetry is how long nodes are asked directly after the sequencer could not say which of them are quiet. It is
// then unreachable from here, or of an earlier release.
const activityRetry = 30 * time.Second

// activityCache lets all fan-ins of a node share the sequencer's record of activity, with one request in flight.
type activityCache struct {
	ask func(done func(*nodeclaim.Activity)) // nil: there is no such record

	mu      sync.Mutex
	last    *nodeclaim.Activity
	retryAt time.Time
	asking  bool
	waiting []activityWaiter // came after the request in flight was sent
}

type activityWaiter struct {
	need ids.Revision
	done func(*nodeclaim.Activity)
}

// await calls done once: with a record that has reached a revision or was requested after the call, or with nil.
func (c *activityCache) await(need ids.Revision, done func(*nodeclaim.Activity)) {
	c.mu.Lock()
	last := c.last
	known := c.ask == nil || last != nil && last.Current >= need || time.Now().Before(c.retryAt)
	asking := c.asking
	if !known {
		if c.asking = true; asking {
			c.waiting = append(c.waiting, activityWaiter{need, done})
		}
	}
	c.mu.Unlock()
	if known {
		done(last)
	} else if !asking {
		c.ask(func(a *nodeclaim.Activity) { c.answered(a, done) })
	}
}

func (c *activityCache) answered(a *nodeclaim.Activity, done func(*nodeclaim.Activity)) {
	c.mu.Lock()
	waiting := c.waiting
	if c.last, c.asking, c.waiting = a, false, nil; a == nil {
		c.retryAt = time.Now().Add(activityRetry)
	}
	c.mu.Unlock()
	done(a)
	for _, w := range waiting {
		c.await(w.need, w.done)
	}
}
