package quota

import (
	"sync"
	"time"
)

const (
	// waitMax is how long a request waits for its turn at most.
	waitMax = time.Second
	// burst is the size of a token bucket, as the time that it takes to fill.
	burst = 100 * time.Millisecond
)

// bucket is a token bucket that limits the rate of reads or writes. A request may overdraw it, which makes later ones wait.
type bucket struct {
	mu     sync.Mutex
	rate   float64   // guarded by mu: operations per second
	tokens float64   // guarded by mu: negative while operations wait
	at     time.Time // guarded by mu: when tokens was last refilled
	asked  float64   // guarded by mu: operations requested in the current window of demand, even if rejected
	since  time.Time // guarded by mu: when that window began

	limited    bool    // guarded by mu: noteLimited was called in that window
	wasLimited bool    // guarded by mu: or in the previous one
	lastRate   float64 // guarded by mu: the demand of the previous window
}

func (b *bucket) setRate(now time.Time, rate float64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.refillLocked(now)
	b.rate = rate
}

func (b *bucket) refillLocked(now time.Time) {
	if passed := now.Sub(b.at).Seconds(); passed > 0 {
		b.tokens = min(b.tokens+passed*b.rate, max(1, b.rate*burst.Seconds()))
		b.at = now
	}
}

// take takes the tokens for n operations. It returns how long they have to wait, or false if that is too long.
func (b *bucket) take(now time.Time, n int) (wait time.Duration, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.refillLocked(now)
	b.asked += float64(n)
	if b.tokens < 1 {
		if b.rate <= 0 || 1-b.tokens > b.rate*waitMax.Seconds() {
			return 0, false
		}
		wait = time.Duration((1 - b.tokens) / b.rate * float64(time.Second))
	}
	b.tokens -= float64(n)
	return wait, true
}

// takeNow takes the tokens for n operations if they need not wait. Otherwise it changes nothing, not even the demand.
func (b *bucket) takeNow(now time.Time, n int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.refillLocked(now); b.tokens < 1 {
		return false
	}
	b.tokens, b.asked = b.tokens-float64(n), b.asked+float64(n)
	return true
}

// undo reverts takeNow.
func (b *bucket) undo(n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.tokens, b.asked = b.tokens+float64(n), max(0, b.asked-float64(n))
}

// giveBack returns the tokens of n operations that were not executed.
func (b *bucket) giveBack(n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.tokens += float64(n)
}

// demand returns how many operations a second were asked for recently, and whether any had to wait or was rejected. Reports
// can follow each other quickly, so a window lasts at least a second, and until then the previous one counts too.
func (b *bucket) demand(now time.Time) (rate float64, limited bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if passed := now.Sub(b.since).Seconds(); passed >= 1 {
		b.lastRate, b.wasLimited = b.asked/passed, b.limited
		b.since, b.asked, b.limited = now, 0, false
	}
	return max(b.lastRate, b.asked), b.wasLimited || b.limited
}

// noteLimited records that an operation had to wait or was rejected. It returns true if demand has not said so already.
func (b *bucket) noteLimited(now time.Time) (news bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	news, b.limited = !b.limited && !b.wasLimited, true
	if news { // the quiet time before would hide that the whole share is in use, and others would borrow it
		b.since, b.lastRate = now, b.rate
		b.asked = min(b.asked, max(1, -b.tokens))
	}
	return news
}
