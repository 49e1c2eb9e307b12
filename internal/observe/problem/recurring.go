package problem

import (
	"sync"
	"time"
)

// A failure is recurring once it has repeated for recurringAfter, and until it has not for recurringGap.
const (
	recurringAfter = 10 * time.Second
	recurringGap   = 25 * time.Second
)

// Recurring tells lasting trouble from a passing failure of work that is retried. Successes in between do not count,
// because they may be those of other work. The zero value is ready for concurrent use.
type Recurring struct {
	mu          sync.Mutex
	first, last time.Time // guarded by mu
	err         error     // guarded by mu
}

// Note records a failure.
func (r *Recurring) Note(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	if now.Sub(r.last) > recurringGap {
		r.first = now
	}
	r.last, r.err = now, err
}

// Err returns the last failure while it is recurring.
func (r *Recurring) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.last.Sub(r.first) < recurringAfter || time.Since(r.last) > recurringGap {
		return nil
	}
	return r.err
}
