package throttle

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
)

// cluster has five nodes and one range, which is on nodes 1 to 3 and led by node 1.
type cluster struct {
	gates [6]*Gate
	cut   atomic.Bool
	polls atomic.Int64
}

var oneKey = []ids.Span{{Start: ids.UserKey([]byte("k"))}}

func newCluster(depths ...int) *cluster {
	c := &cluster{}
	d := &ids.Descriptor{Span: ids.UserSpace, Replicas: []ids.ReplicaDesc{{Node: 1}, {Node: 2}, {Node: 3}}}
	for n := range ids.NodeID(len(c.gates)) {
		c.gates[n] = New(Deps{
			Memory: budget.New(0), Registerer: prometheus.NewRegistry(),
			Self: n, Disk: diskio.New(), Route: func([]byte) (*ids.Descriptor, ids.NodeID) { return d, 1 },
			Call: func(_ context.Context, to ids.NodeID, payload []byte, done func([]byte, error)) {
				if c.polls.Add(1); c.cut.Load() {
					done(nil, errors.New("unreachable"))
				} else {
					c.gates[to].Handle(n, payload, done)
				}
			},
		})
	}
	for i, depth := range depths {
		c.gates[i+1].deps.Disk.SetDepth(depth)
	}
	return c
}

// offer offers 10 MiB/s in writes of one size through nodes 4 and 5, and checks how much is admitted.
func (c *cluster) offer(t *testing.T, size int, mibPerSecond float64) {
	var admitted atomic.Int64
	var wg sync.WaitGroup
	for _, g := range c.gates[4:] {
		wg.Go(func() {
			for began := time.Now(); time.Since(began) < 10*time.Second; {
				if g.Admit(t.Context(), oneKey, size) == nil {
					admitted.Add(int64(size))
				}
				time.Sleep(time.Second * time.Duration(size) / (5 << 20))
			}
		})
	}
	wg.Wait()
	if got := float64(admitted.Load()) / (10 << 20); got < 0.8*mibPerSecond || got > 1.3*mibPerSecond {
		t.Errorf("admitted %.2f MiB/s in writes of %d bytes, expected %.2f", got, size, mibPerSecond)
	}
}

func TestAdmissionByDepth(t *testing.T) {
	for _, tc := range []struct {
		name        string
		depths      []int
		small, bulk float64
	}{
		{"shallow", []int{2, 2, 2}, 10, 10},
		{"bulk writes wait first", []int{15, 15, 15}, 10, 2},
		{"then all", []int{18, 18, 18}, 4, 0.25},
		{"the leader", []int{18, 0, 0}, 4, 0.25},
		{"one follower", []int{0, 0, 22}, 10, 10},
		{"both followers", []int{0, 15, 22}, 10, 2},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(tc.depths...)
				var wg sync.WaitGroup
				wg.Go(func() { c.offer(t, 16<<10, tc.small) })
				c.offer(t, 64<<10, tc.bulk)
				wg.Wait()
			})
		})
	}
}

func TestLimitsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(0, 0, 22)
		c.offer(t, 64<<10, 10)
		c.gates[2].deps.Disk.SetDepth(22) // now node 3 counts, but not what it was sent before
		c.gates[3].deps.Disk.SetDepth(15)
		c.offer(t, 64<<10, 2)
		c.cut.Store(true)
		c.offer(t, 64<<10, 10)
	})
}

func TestLightWritersLeaveTheirShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(15)
		for _, g := range c.gates[1:4] {
			go func() {
				for clock.Sleep(t.Context(), time.Second) {
					g.Charge(oneKey, 32<<10)
				}
			}()
		}
		c.offer(t, 64<<10, 2)
	})
}

func TestExcessIsRejectedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, began := newCluster(16).gates[1], time.Now() // 1 MiB/s
		for range 3 {
			if !g.Clear(oneKey, 1<<20) {
				t.Error("a write that was not sent has taken a turn")
			}
		}
		var admitted atomic.Int64
		var wg sync.WaitGroup
		ctx, cancel := context.WithTimeout(t.Context(), 2*waitMax)
		defer cancel()
		for range 20 {
			wg.Go(func() {
				if err := g.Admit(ctx, oneKey, 1<<20); err == nil {
					admitted.Add(1)
				} else if !errors.Is(err, ErrOverloaded) || time.Since(began) > 0 {
					t.Errorf("%v after %v", err, time.Since(began))
				}
			})
		}
		if wg.Wait(); admitted.Load() != 4 || g.waiting[bulk].Load() != 0 {
			t.Errorf("admitted %d writes, and %d bytes still wait", admitted.Load(), g.waiting[bulk].Load())
		}
	})
}

// TestBulkWritesWaitForTheDisks: the callers have five times as much in flight as can be booked, and none starves.
func TestBulkWritesWaitForTheDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const callers, rounds = 20, 5
		g, began := newCluster(16).gates[1], time.Now() // 1 MiB/s
		g.Clear(oneKey, 1<<20)                          // polls the limit
		var wg sync.WaitGroup
		for range callers {
			wg.Go(func() {
				for range rounds {
					sent := time.Now()
					if err := g.Admit(t.Context(), oneKey, 1<<20); err != nil || time.Since(sent) > 2*callers*time.Second {
						t.Errorf("%v after %v", err, time.Since(sent))
						return
					}
				}
			})
		}
		wg.Wait()
		if rate := callers * rounds / time.Since(began).Seconds(); rate < 0.9 || rate > 1.1 {
			t.Errorf("admitted %.2f MiB/s, expected 1", rate)
		}
	})
}

func TestSmallWritesAreSampled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster()
		allocs := testing.AllocsPerRun(100, func() { c.gates[4].Charge([]ids.Span{oneKey[0]}, 100) })
		if time.Sleep(time.Minute); allocs > 0 || c.polls.Load() != 3 {
			t.Errorf("%v allocations per write, and %d polls", allocs, c.polls.Load())
		}
	})
}
