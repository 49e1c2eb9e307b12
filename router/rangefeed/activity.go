package rangefeed

import (
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// activityRetry is how long nodes are asked for claims directly after the sequencer failed to report which of them
// are idle. The sequencer is then unreachable from here.
const activityRetry = 30 * time.Second

// activityCache shares the sequencer's record of which nodes have written among all of a node's fan-ins, with one
// request in flight.
type activityCache struct {
	ask func(done func(*nodeclaim.Activity)) // fetches the record

	mu      sync.Mutex
	last    *nodeclaim.Activity
	retryAt time.Time
	asking  bool
	waiting []activityWaiter // arrived after the request in flight was sent
}

type activityWaiter struct {
	need ids.Revision
	done func(*nodeclaim.Activity)
}

// await calls done once: with a record that has reached the revision need or was requested after the call, or with
// nil if there is none.
func (c *activityCache) await(need ids.Revision, done func(*nodeclaim.Activity)) {
	c.mu.Lock()
	last := c.last
	recent := last != nil && last.Current >= need
	known := recent || time.Now().Before(c.retryAt)
	asking := c.asking
	if !known {
		c.asking = true
		if asking {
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
