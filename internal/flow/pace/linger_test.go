package pace

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// TestLingerFollowsSaturation: the linger rises within seconds, settles where the CPUs have room, and ends with the load.
func TestLingerFollowsSaturation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Meter
		var demand atomic.Int64 // percent of the CPUs without batching
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go m.Govern(ctx, func() (used, cpus float64) {
			saved := 1 + m.Linger().Seconds()/0.004
			return min(4, 4*float64(demand.Load())/100/saved), 4
		}, 20*time.Millisecond)
		for _, c := range []struct {
			demand      int64
			least, most time.Duration
		}{{85, 0, 0}, {150, time.Millisecond, 6 * time.Millisecond}, {900, 20 * time.Millisecond, 20 * time.Millisecond}, {50, 0, 0}} {
			demand.Store(c.demand)
			time.Sleep(4 * time.Second)
			for range 20 {
				time.Sleep(AdjustEvery)
				if d := m.Linger(); d < c.least || d > c.most {
					t.Fatalf("at %d%% the linger is %v, want %v to %v", c.demand, d, c.least, c.most)
				}
			}
		}
	})
}

func TestPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			items, bytes int
			want         time.Duration
		}{{1, 100, 0}, {2, 100, time.Millisecond}, {2, batchBytesEnough, 0}} {
			began := time.Now()
			if Pause(t.Context(), time.Millisecond, c.items, c.bytes, nil); time.Since(began) != c.want {
				t.Errorf("%d items of %d bytes: paused for %v, want %v", c.items, c.bytes, time.Since(began), c.want)
			}
		}
	})
}

// A saturated node sends no extra calls for the sake of latency, and asks its callers to send fewer.
func TestSaturationReducesCalls(t *testing.T) {
	var m Meter
	m.Observe(1, 8*time.Millisecond)
	if paced, asked := m.Interval(), m.Backpressure(2); paced != time.Millisecond || asked != 0 {
		t.Fatalf("with spare CPUs: paces every %v and asks callers for %v, want 1ms and 0", paced, asked)
	}
	m.Adjust(1, time.Second)
	if paced, asked := m.Interval(), m.Backpressure(2); paced != 0 || asked != lingerMin {
		t.Errorf("saturated: paces every %v and asks callers for %v, want 0 and %v", paced, asked, lingerMin)
	}
	if asked := m.Backpressure(1); asked != 0 {
		t.Errorf("a lone caller is asked for %v, want 0", asked)
	}
}
