package adopt

import (
	"context"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
)

// deadlinePoll is how soon a request is canceled after its machine has resumed.
const deadlinePoll = 10 * time.Millisecond

// deadline also passes while the machine is suspended, unlike that of a context. The zero value has passed.
type deadline struct {
	clock clock.Clock
	at    time.Duration
	// wall covers the suspensions that the clock misses: those outside Linux, and some of virtual machines.
	wall time.Time
}

func (a *Adopter) deadlineIn(d time.Duration) deadline {
	return deadline{
		clock: a.Clock,
		at:    a.Clock.Now() + d,
		wall:  time.Now().Round(0).Add(d), // Round removes the monotonic reading
	}
}

func (d deadline) left() time.Duration {
	if d.clock == nil {
		return 0
	}
	return min(d.at-d.clock.Now(), time.Until(d.wall))
}

func (d deadline) passed() bool { return d.left() <= 0 }

// bound returns a context that ends at the deadline. Timers stand still during a suspension, so it also polls.
func (d deadline) bound(ctx context.Context) (_ context.Context, stop func()) {
	ctx, cancel := context.WithTimeout(ctx, d.left())
	var wg sync.WaitGroup
	wg.Go(func() {
		for clock.Sleep(ctx, deadlinePoll) {
			if d.passed() {
				cancel()
			}
		}
	})
	return ctx, func() {
		cancel()
		wg.Wait()
	}
}
