package sim

import (
	"context"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// TestDeposedSequencers deposes the sequencer repeatedly while its node keeps leading ranges, on delayed links
// and beside other faults. Node 1 has a long election timeout, so as the sequencer it keeps handing out
// revisions for seconds after its successor has begun. None of them may commit, be read or reach a watcher.
func TestDeposedSequencers(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 25))
		delay := []time.Duration{time.Millisecond, 10 * time.Millisecond, 25 * time.Millisecond}[rng.IntN(3)]
		c := New(t, Options{
			Seed: seed, Nodes: []int{3, 3, 3, 4, 5}[rng.IntN(5)], Replicas: []int{-1, 0}[rng.IntN(2)],
			Delay: delay, Jitter: delay / time.Duration(1+rng.IntN(10)),
			Policy: []node.LeaderPolicy{node.LeadersGathered, node.LeadersSpread}[rng.IntN(2)],
			Configure: func(i int, cfg *node.Config) {
				if i == 1 {
					cfg.ElectionTimeout = 4 * time.Second
				}
			},
		})
		w := c.StartClients(ClientOptions{Clients: 6, Think: 60 * time.Millisecond, Timeout: 2 * time.Second})
		watchers := w.StartWatchers(WatchOptions{Streams: c.Size(), Watchers: 3})
		n := &nemesis{c: c, rng: rng}
		for range max(1, *durationFlag/(5*time.Second)) { // each takes about that long
			n.depose()
		}
		v := c.Verify(w)
		watchers.Verify(v.Revision)
	})
}

// depose makes node 1 the sequencer, if it can, and then separates the sequencer from the majority of the
// placement group. Often a second fault strikes before the partition heals.
func (n *nemesis) depose() {
	c := n.c
	if s := c.Sequencer(); s > 1 {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		_ = c.Node(s).Process().MoveLeader(ctx, c.Node(1).ID()) // any sequencer will do
		cancel()
	}
	time.Sleep(n.between(500*time.Millisecond, 2*time.Second))
	s := max(c.Sequencer(), 1)
	minority := []int{s}
	if c.Size() == 5 && n.rng.IntN(2) == 0 {
		minority = append(minority, s%c.Size()+1)
	}
	heal := c.PartitionPlacement(minority...)
	time.Sleep(n.between(time.Second, 3*time.Second))
	undo := func() {}
	switch victim := []int{s, 1 + n.rng.IntN(c.Size())}[n.rng.IntN(2)]; n.rng.IntN(8) {
	case 0:
		undo = n.kill(victim)
	case 1:
		undo = n.powerOff(victim)
	case 2:
		undo = n.cutPair(victim)
	case 3:
		undo = n.suspend(victim)
	case 4:
		n.transfer()
	case 5:
		n.split()
	}
	time.Sleep(n.between(100*time.Millisecond, 1500*time.Millisecond))
	undo()
	time.Sleep(n.between(time.Millisecond, time.Second))
	heal()
	n.changes.Wait()
	time.Sleep(n.between(500*time.Millisecond, 2*time.Second))
}

// TestFaultsOnDelayedLinks is TestFaultsAtAnySize with round trips of 2 to 50 ms, at which requests overlap
// and proofs travel beside replication.
func TestFaultsOnDelayedLinks(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		opt := anySize(seed)
		opt.Nodes = 2 + opt.Nodes%4
		opt.Delay = time.Duration(1+seed%25) * time.Millisecond
		opt.Jitter = opt.Delay / 4
		c := New(t, opt)
		w := c.StartClients(ClientOptions{Clients: 8, Think: 30 * time.Millisecond, Compact: true})
		watchers := w.StartWatchers(WatchOptions{Streams: c.Size(), Watchers: 3})
		c.Nemesis(*durationFlag, AllFaults|Splits|Moves|Merges)
		watchers.Verify(c.Verify(w).Revision)
	})
}
