package sim

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// TestEverythingAtOnce is one fixed mix, under a heavier load than TestSwarm: delayed links, deposed sequencers, partitions into
// groups, partial faults, range changes, changes of the placement voters, compaction, watchers and counts.
func TestEverythingAtOnce(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 77))
		g := &gauges{}
		delay := []time.Duration{time.Millisecond, 4 * time.Millisecond, 12 * time.Millisecond}[rng.IntN(3)]
		c := New(t, Options{
			Seed: seed, CheckRaft: true, Nodes: 3 + rng.IntN(3), Splits: 5, Replicas: 3, Delay: delay, Jitter: delay / 3,
			Sync:   []time.Duration{500 * time.Microsecond, 5 * time.Millisecond}[rng.IntN(2)],
			Policy: []node.LeaderPolicy{node.LeadersGathered, node.LeadersGathered, node.LeadersSpread}[rng.IntN(3)],
			Configure: func(i int, cfg *node.Config) {
				g.configure(i, cfg)
				watchConfig(seed%2 == 0)(i, cfg)
				cfg.Balance.RepairAfter = 6 * time.Second
				if i == 1 {
					cfg.ElectionTimeout = 3 * time.Second
				}
			},
		})
		w := c.StartClients(ClientOptions{Clients: 6, Think: 50 * time.Millisecond, Compact: true, Timeout: 2 * time.Second})
		watchers := w.StartWatchers(WatchOptions{Streams: c.Size(), Watchers: 3})
		op := c.startOperator()
		stop := make(chan struct{})
		var side sync.WaitGroup
		pause := func(rng *rand.Rand, most time.Duration) bool {
			select {
			case <-stop:
				return false
			case <-time.After(time.Duration(rng.Int64N(int64(most)))):
				return true
			}
		}
		side.Go(func() { // partitions, of the placement group or of everything
			for rng := rand.New(rand.NewPCG(seed, 78)); pause(rng, 3*time.Second); {
				s, other := max(c.Sequencer(), 1), 1+rng.IntN(c.Size())
				if rng.IntN(2) == 0 {
					heal := c.PartitionPlacement(s)
					pause(rng, 4*time.Second)
					heal()
					continue
				}
				c.Partition([]int{other, 1 + rng.IntN(c.Size())})
				pause(rng, 4*time.Second)
				c.HealNetwork()
			}
		})
		loads := newSideLoads(c)
		defer loads.stop()
		loads.counts()
		c.Nemesis(*durationFlag, AllFaults|Partial|Splits|Merges|Moves)
		close(stop)
		side.Wait()
		loads.stop()
		c.Heal()
		op.finish()
		c.Eventually(3*time.Minute, "settled", func() error { return c.Settled(c.staying()[0].index, 3) })
		v := c.Verify(w)
		watchers.Verify(v.Revision)
		c.compareReplicas(c.staying()[0].index)
		t.Log(fmt.Sprint(v.Acked, " writes, ", c.Size(), " nodes, early ", g.sum(t, "pontoon_raft_early_proposals_total"),
			", reloads ", g.sum(t, "pontoon_raft_reloads_total")))
	})
}
