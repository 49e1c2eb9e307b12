package inflight

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// behind adds a round trip to a server.
func behind(trip time.Duration, server func() time.Duration) func() time.Duration {
	return func() time.Duration { return trip + server() }
}

// TestFloodLeavesShortQueue: one user floods a server through three nodes and two ranges. The other user is on the same
// nodes, or on a fourth. With one target for all, it would take over 20 times its normal latency.
func TestFloodLeavesShortQueue(t *testing.T) {
	const trip, each = 20 * time.Millisecond, 4 * time.Millisecond
	for apart, factor := range map[bool]time.Duration{false: 6, true: 12} {
		simulate(t, func(t *testing.T, w *world) {
			server, gates := behind(trip, serial(each)), []*Gate{w.gate(0), w.gate(0), w.gate(0)}
			var floods []*load
			for i := range 6 {
				floods = append(floods, w.start(gates[i%3], 50, &load{client: fmt.Sprint("flood/", i), on: ids.RangeID(i % 2), cost: 16, latency: server}))
				time.Sleep(target)
			}
			if apart {
				gates = []*Gate{w.gate(0)}
			}
			quiet, start := &load{cost: 1, latency: server}, time.Now()
			var took []time.Duration
			for i := 0; time.Since(start) < 30*time.Second; i++ {
				begun := time.Now()
				quiet.send(context.WithValue(w.ctx, clientKey{}, "quiet/"), gates[i%len(gates)])
				if time.Since(start) > 15*time.Second {
					took = append(took, time.Since(begun))
				}
			}
			served := quiet.served.Load()
			for _, f := range floods {
				served += f.served.Load()
			}
			if worst := slices.Max(took); worst > factor*(trip+each) || served < int64(30*time.Second/each) {
				t.Errorf("apart=%t: the quiet user waited up to %v, and %d requests were served", apart, worst, served)
			}
		})
	}
}

// TestHeavyUserWithoutShortage: latency that is high and uneven, but independent of the load, throttles nobody.
func TestHeavyUserWithoutShortage(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var mu sync.Mutex
		g, rng := w.gate(0), rand.New(rand.NewPCG(1, 0))
		w.start(g, 1, &load{client: "quiet/", cost: 1, latency: fixed(target / 2)})
		l := w.start(g, 100, &load{client: "busy/", cost: 4, latency: func() time.Duration {
			mu.Lock()
			defer mu.Unlock()
			return 20*time.Millisecond + time.Duration(rng.Int64N(int64(60*time.Millisecond)))
		}})
		time.Sleep(10 * time.Second)
		if got := l.served.Load(); got < 18_000 {
			t.Errorf("served %d of 20000 requests", got)
		}
	})
}

// TestHeavyUsersShareEvenly: neither an earlier start nor more connections gain a larger share, or all queue memory.
func TestHeavyUsersShareEvenly(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		g, server := w.gate(16<<20), behind(20*time.Millisecond, serial(4*time.Millisecond))
		for i := range 600 {
			w.start(g, 1, &load{client: fmt.Sprint("flood/", i), cost: 8, latency: server})
		}
		time.Sleep(10 * time.Second)
		other := w.start(g, 30, &load{client: "other/", cost: 8, latency: server})
		time.Sleep(10 * time.Second)
		other.served.Store(0)
		time.Sleep(10 * time.Second)
		if served, full := other.served.Load(), other.full.Load(); served < 2500/3 || served > 2500*2/3 || full > 0 {
			t.Errorf("the second user had %d of 2500 requests served, and %d rejected", served, full)
		}
	})
}
