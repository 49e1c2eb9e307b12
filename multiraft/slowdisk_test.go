package multiraft

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

var (
	diskSeed  = flag.Uint64("disk.seed", 0, "repeat the run of this seed (default: derived from TEST_FIRST_SEED)")
	diskSeeds = flag.Int("disk.seeds", 1, "how many runs of the random test of sick disks")
)

// sickDisks delay each sync of the log by a fixed time, or by random times up to it.
type sickDisks []struct {
	takes  atomic.Int64 // ns
	random atomic.Bool
}

func (s sickDisks) put(n *testNode) {
	d := &s[n.id-1]
	n.syncDelay = func() {
		takes := time.Duration(d.takes.Load())
		if d.random.Load() && takes > 0 {
			takes = rand.N(takes)
		}
		for begin := time.Now(); time.Since(begin) < takes && d.takes.Load() > 0; {
			time.Sleep(min(takes, 10*time.Millisecond))
		}
	}
}

func (s sickDisks) heal() {
	for i := range s {
		s[i].takes.Store(0)
	}
}

// write repeats a proposal to a range until it is acknowledged.
func (c *cluster) write(r ids.RangeID, within time.Duration) (took time.Duration, ok bool) {
	begin := time.Now()
	var tries []string
	for next := begin; ; time.Sleep(20 * time.Millisecond) {
		if !time.Now().Before(next) {
			data := fmt.Sprint(r, " at ", begin.UnixNano(), " try ", len(tries))
			if c.propose(r, data) {
				tries, next = append(tries, data), time.Now().Add(time.Second)
			}
		}
		for _, data := range tries {
			if c.acked(r, data) {
				return time.Since(begin), true
			}
		}
		if time.Since(begin) > within {
			return time.Since(begin), false
		}
	}
}

// TestSlowDisks makes every write take longer than an election timeout, on all nodes. Another leader would be
// as slow.
func TestSlowDisks(t *testing.T) {
	longtest.Skip(t)
	for _, takes := range []time.Duration{1200 * time.Millisecond, 3 * time.Second} {
		t.Run(takes.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disks := make(sickDisks, 3)
				c := newClusterWith(t, 3, 20, simnet.Options{Seed: 1, Delay: time.Millisecond}, disks.put)
				defer c.close()
				defer disks.heal()
				for i := range disks {
					disks[i].takes.Store(int64(takes))
				}
				c.eventually(30*takes, "leaders", c.allLed)
				time.Sleep(10 * takes)
				elections := func() float64 {
					return c.sum(func(h *Host) float64 { return count(h.metrics.elections) })
				}
				before := elections()
				var clients sync.WaitGroup
				for client := range 4 { // so that the disks are never idle and not in step
					clients.Go(func() {
						for i := range 20 {
							if took, ok := c.write(c.ranges[client*5+i%5], 4*takes); !ok {
								t.Errorf("write %d is not acknowledged after %v", i, took)
								return
							}
							time.Sleep(time.Duration(client*i) * 10 * time.Millisecond)
						}
					})
				}
				clients.Wait()
				if n := elections() - before; n > 0 {
					t.Errorf("%v elections though all disks are the same", n)
				}
			})
		})
	}
}

// TestSickDisks makes a minority of the disks slow or hang, in turn.
//
//longtest:search
func TestSickDisks(t *testing.T) {
	for range *diskSeeds {
		seed := *diskSeed
		if seed == 0 {
			seed = longtest.NextSeed(t)
		}
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Logf("repeat with -disk.seed=%d", seed)
			synctest.Test(t, func(t *testing.T) { sickMinority(t, rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

func sickMinority(t *testing.T, random *rand.Rand) {
	nodes := 3 + 2*random.IntN(2)
	disks := make(sickDisks, nodes)
	c := newClusterWith(t, nodes, 8, simnet.Options{Seed: random.Int64(), Delay: time.Millisecond}, disks.put)
	defer c.close()
	defer disks.heal()
	c.eventually(10*time.Second, "leaders", c.allLed)
	var worst time.Duration
	for range 10 {
		disks.heal()
		what := ""
		for _, i := range random.Perm(nodes)[:nodes/2] {
			takes := []time.Duration{300, 900, 1100, 1500, 3000, 7000, 30000}[random.IntN(7)]
			takes *= time.Millisecond
			disks[i].random.Store(random.IntN(3) == 0)
			disks[i].takes.Store(int64(takes))
			what += fmt.Sprintf(" %d:%v", i+1, takes)
		}
		time.Sleep(time.Duration(random.IntN(4000)) * time.Millisecond)
		for end := time.Now().Add(time.Duration(random.IntN(8)) * time.Second); ; {
			r := c.ranges[random.IntN(len(c.ranges))]
			took, ok := c.write(r, 8*time.Second)
			worst = max(worst, took)
			if !ok {
				t.Fatalf("range %d takes no write for %v; disks:%s", r, took, what)
			}
			if time.Now().After(end) {
				break
			}
			time.Sleep(time.Duration(random.IntN(1000)) * time.Millisecond)
		}
	}
	disks.heal()
	c.eventually(20*time.Second, "all the same", c.converged)
	c.verify()
	t.Log("worst", worst)
}
