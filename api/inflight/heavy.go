package inflight

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// A user is heavy while it has 1/heavyShare of a light load on this node. Its requests then have their own lanes, whose
// target is a multiple of their unloaded latency. That keeps the queue at the bottleneck short for everyone else, on
// whichever node it is, and holds back nothing while there is none.
//
// A factor of n leaves a user that depends on batching at least 1-1/n of its throughput. The strict one applies while
// other users are active on this node; otherwise the cluster may be idle.
const (
	heavyShare                  = 4
	strictFactor, lenientFactor = 2, 4
)

// As in TCP BBR, the lanes of heavy users measure their unloaded latency by falling back to the minimum window, for
// at least 1/probeShare of each epoch. Epochs follow the wall clock, so that all lanes of all nodes drain together.
// If clocks differ, the latency is overestimated, and at worst Config.Target applies.
const (
	epochTargets = 10
	probeShare   = 50
	// heavyWindowShare divides the minimum window, because those of all nodes together must leave the bottleneck unloaded.
	heavyWindowShare = 32
)

func heavyLoad() int64 { return max(1, int64(lightLoad.Get())/heavyShare) }

// users counts the load of each user without a lock.
type users struct {
	byName  sync.Map // of *user
	last    atomic.Pointer[user]
	mixed   atomic.Int64 // the last epoch in which the user changed from one request to the next
	cleaned atomic.Int64 // the last epoch in which idle users were deleted
}

type user struct {
	load        atomic.Int64 // like Gate.load
	queuedBytes int64        // guarded by gate.mu
}

func (g *Gate) epoch(now time.Time) (number int64, age time.Duration) {
	length := int64(epochTargets * g.cfg.Target)
	return now.UnixNano() / length, time.Duration(now.UnixNano() % length)
}

// userOf returns the user of a request, or nil.
func (g *Gate) userOf(ctx context.Context) *user {
	name, us := g.cfg.User(ctx), &g.users
	if name == "" {
		return nil
	}
	epoch, _ := g.epoch(time.Now())
	entry, ok := us.byName.Load(name)
	if !ok {
		if us.cleaned.Swap(epoch) != epoch {
			for name, u := range us.byName.Range {
				if u.(*user).load.Load() == 0 {
					us.byName.Delete(name) // a request that races with this goes uncounted
				}
			}
		}
		entry, _ = us.byName.LoadOrStore(name, &user{})
	}
	u := entry.(*user)
	if us.mixed.Load() != epoch && us.last.Load() != u && us.last.Swap(u) != nil {
		us.mixed.Store(epoch)
	}
	return u
}

// baseline is the latency of a heavy user's lane at its minimum window. It is a mean, because requests vary in size.
type baseline struct {
	epoch   int64
	sum     time.Duration
	samples int
	loaded  time.Duration // the moving average of the other requests, which is how long the lane takes to drain
}

// probing reports whether a lane has to keep to its minimum window.
func (l *lane) probing(now time.Time) bool {
	if l.base == nil {
		return false
	}
	epoch, age := l.gate.epoch(now)
	return age < l.base.loaded+max(l.base.loaded, epochTargets*l.gate.cfg.Target/probeShare) || l.base.epoch != epoch
}

// heavySlack records the result of a request, and returns by what fraction it stayed below the lower target.
func (l *lane) heavySlack(t *Ticket, now time.Time, succeeded bool) float64 {
	b, took := l.base, now.Sub(t.begun)
	epoch, _ := l.gate.epoch(now)
	if t.probe && succeeded {
		if b.epoch != epoch {
			*b = baseline{epoch: epoch, loaded: b.loaded}
			l.window /= 2 // all lanes resume at once
		}
		b.sum, b.samples = b.sum+took, b.samples+1
	} else if succeeded {
		b.loaded += (min(took, l.target) - b.loaded) / 8
	}
	factor := float64(lenientFactor)
	if l.gate.users.mixed.Load() >= epoch-1 {
		factor = strictFactor
	}
	target := factor * float64(max(b.sum, 1)) / float64(max(b.samples, 1))
	// The additive increase makes the windows of competing users converge.
	increase := l.least / float64(l.gate.mu.busy) / 2
	return 1 - float64(took)/target + increase/max(l.window, increase, float64(t.cost))
}
