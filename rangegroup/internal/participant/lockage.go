package participant

import (
	"sync"
	"time"
)

// LockAges tracks the age of the oldest transaction lock on a node. Participants report locks older than lockDeadline
// every expiredRepeat. Nothing is reported when a lock is released, so only the reports of the last few seconds count.
type LockAges struct {
	mu        sync.Mutex
	began     time.Time     // of the current window
	now, past time.Duration // the greatest age reported in the current window, and in the one before
}

// lockAgeWindow is several times expiredRepeat, because a busy worker may report late.
const lockAgeWindow = 4 * expiredRepeat

func (a *LockAges) report(now time.Time, age time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.rotateLocked(now)
	a.now = max(a.now, age)
}

// Oldest returns the greatest age that was reported recently, or 0.
func (a *LockAges) Oldest(now time.Time) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.rotateLocked(now)
	return max(a.now, a.past)
}

func (a *LockAges) rotateLocked(now time.Time) {
	switch passed := now.Sub(a.began); {
	case passed < lockAgeWindow:
		return
	case passed < 2*lockAgeWindow:
		a.past = a.now
	default:
		a.past = 0
	}
	a.now, a.began = 0, now
}
