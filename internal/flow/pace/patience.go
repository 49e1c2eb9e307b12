package pace

import (
	"sync"
	"time"
)

const (
	// PatienceMin is the shortest wait that can count as stuck.
	PatienceMin = 50 * time.Millisecond
	// patienceFactor is how many times longer than recent waits a wait must be to count as stuck.
	patienceFactor = 4
	// patienceHalfLife is how quickly a long wait is forgotten.
	patienceHalfLife = 2 * time.Second
)

// Patience tells a stuck wait from a slow one, by comparing it with recent waits of the same kind. A fixed timeout
// would expire for every wait under overload, and the retries would add to the load: see TestSlownessAddsNoCalls.
//
// The zero value is ready for use, and is safe for concurrent use.
type Patience struct {
	mu      sync.Mutex
	longest time.Duration // guarded by mu
	at      time.Time     // guarded by mu: when longest was observed
}

// Observe records a wait that has ended.
func (p *Patience) Observe(took time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := time.Now(); took >= p.recentLocked(now) {
		p.longest, p.at = took, now
	}
}

// Limit returns how long a wait may take before it counts as stuck. related is another duration that grows with
// the load, such as that of the request's previous step, or 0.
func (p *Patience) Limit(related time.Duration) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return max(PatienceMin, patienceFactor*max(related, p.recentLocked(time.Now())))
}

func (p *Patience) recentLocked(now time.Time) time.Duration {
	return p.longest >> (max(0, now.Sub(p.at)) / patienceHalfLife)
}
