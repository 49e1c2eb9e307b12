package leasestate

import (
	"maps"
	"sync"
)

// Counts has the number of each user's leases in a range, without those that are being revoked. Unlike the rest of
// Records, it may be read by any goroutine.
type Counts struct {
	mu     sync.Mutex
	byUser map[string]int64 // guarded by mu
}

// All returns a copy of the counts.
func (c *Counts) All() map[string]int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.byUser)
}

func (c *Counts) of(user string) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byUser[user]
}

func (c *Counts) add(user string, n int64) {
	if user == "" {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byUser == nil {
		c.byUser = map[string]int64{}
	}
	if c.byUser[user] += n; c.byUser[user] == 0 {
		delete(c.byUser, user)
	}
}

// Counts returns counts that follow the table. Load must have succeeded.
func (t *Records) Counts() *Counts { return &t.counts }

// reachedQuota returns a user's lease quota if it allows no further lease, and 0 otherwise. The counts of other ranges come
// from their reports, so that a grant depends on no other range.
func (t *Records) reachedQuota(user string) int64 {
	if user == "" {
		return 0
	}
	limit, elsewhere := t.deps.Service.Quota(user, t.deps.Worker.Descriptor().Span)
	if t.counts.of(user)+elsewhere < limit {
		return 0
	}
	return limit
}
