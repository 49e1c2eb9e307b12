package sim

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

type leaderState struct {
	term, last uint64
	asleep     bool
}

// leadersOn returns the ranges that some nodes believe they lead.
func leadersOn(nodes ...*Node) map[ids.RangeID]leaderState {
	leaders := map[ids.RangeID]leaderState{}
	for _, n := range nodes {
		for _, s := range n.Process().Statuses() {
			if r := s.Raft; r.Leader == r.Replica {
				leaders[r.Range] = leaderState{r.Term, r.Last, r.Asleep}
			}
		}
	}
	return leaders
}

// A watch of all ranges makes every leader register with the new sequencer. Only the ranges that the dead node has led,
// or that are written, may exchange Raft messages for that.
func TestSequencerFailoverWakesNoRange(t *testing.T) {
	nodes, ranges := 7, 140
	if *full {
		nodes, ranges = 30, 6000
	}
	bubble(t, func(t *testing.T) {
		w := newSequencerWorld(t, nodes, ranges)
		victim := w.Sequencer()
		watcher := w.watch(victim%nodes + 1)
		putFirst := func(n *Node) error { return w.put(n, 0) }
		w.offer(5, 10, putFirst)()
		w.awaitEvents(watcher, 5)
		time.Sleep(5 * time.Second)
		survivors := slices.Delete(slices.Clone(w.all()), victim-1, victim)
		idle := leadersOn(survivors...)
		maps.DeleteFunc(idle, func(r ids.RangeID, s leaderState) bool { return r <= RangeID(0) || !s.asleep })
		if len(idle) < ranges*2/3 {
			t.Fatalf("only %d of %d ranges are asleep", len(idle), ranges)
		}

		w.takeCounts()
		w.mu.Lock()
		w.dead = victim
		w.mu.Unlock()
		w.Kill(victim)
		w.offer(20, 10, putFirst)()
		w.awaitEvents(watcher, 25)
		time.Sleep(time.Second)
		sent, woken := w.takeCounts(), 0
		checked, after := 0, leadersOn(survivors...)
		for r, s := range idle {
			if after[r].term == s.term && after[r].last > s.last {
				checked++ // every ten seconds, each node appends a replica check to one of its ranges
			} else {
				woken += min(sent.raft[r], 1)
			}
		}
		proofs := sent.calls[transport.MethodProve]
		t.Logf("%d of %d idle ranges woke, %d calls for proofs, longest lag %v", woken, len(idle), proofs, time.Duration(watcher.lag.Load()))
		if woken > 0 || checked > nodes || proofs > 2*ranges+500 {
			t.Errorf("%d ranges woke, %d were checked and %d proofs were requested, expected none, one per node and about one per range",
				woken, checked, proofs)
		}
	})
}

// A sleeping leader has missed the election of its successor, which has written. The next sequencer knows of neither.
// If the old leader could register with it, it would serve the old value.
func TestDeposedSleeperCannotRegister(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r, key := RangeID(1), []byte("k")
		c := New(t, Options{
			Seed: 1, Nodes: 5, Replicas: 5, Splits: -1, Policy: node.LeadersSpread,
			Configure: func(_ int, cfg *node.Config) { cfg.InitialSplits = [][]byte{key, []byte("l")} },
		})
		sequencer := c.Sequencer()
		old := sequencer%5 + 1
		eventually := func(what string, f func(ctx context.Context) error) {
			c.Eventually(30*time.Second, what, func() error {
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				return f(ctx)
			})
		}
		put := func(at int, value string) {
			eventually("a put", func(ctx context.Context) error {
				_, err := c.Node(at).KV().Put(ctx, &pb.PutRequest{Key: key, Value: []byte(value)})
				return err
			})
		}
		c.Transfer(r, old)
		time.Sleep(time.Second)
		put(old, "old")
		time.Sleep(1100 * time.Millisecond)

		for _, n := range c.all() {
			if n.index != old {
				c.net.MuteRange(c.Node(old).id, n.id, r)
				c.net.MuteRange(n.id, c.Node(old).id, r)
				c.Cut(old, n.index) // it still hears the others, so it has no reason to wake
			}
		}
		eventually("an election", func(context.Context) error {
			if c.Leader(r) == old {
				return errors.New("no successor")
			}
			return nil
		})
		successor := c.Leader(r)
		put(successor, "new")
		// A later leader would register by itself, and so fence the old one.
		c.muteAll(r)
		c.Kill(successor)
		c.Kill(sequencer)
		if _, leads := leadersOn(c.Node(old))[r]; !leads {
			t.Fatal("the old leader has noticed that it is deposed, so the test shows nothing")
		}
		// Not earlier: its node records claims, and the first sequencer would have fenced it.
		for _, n := range c.all() {
			if n.index != old {
				c.Mend(old, n.index)
			}
		}
		time.Sleep(3 * time.Second)
		defer time.AfterFunc(10*time.Second, func() { c.muteAll(0) }).Stop()
		eventually("a get", func(ctx context.Context) error {
			resp, err := c.Node(old).KV().Range(ctx, &pb.RangeRequest{Key: key})
			if err == nil && string(resp.Kvs[0].Value) != "new" {
				t.Errorf("the deposed leader has served %q", resp.Kvs[0].Value)
			}
			return err
		})
	})
}

// muteAll drops a range's Raft messages between all nodes. Range 0 ends that.
func (c *Cluster) muteAll(r ids.RangeID) {
	for _, from := range c.all() {
		for _, to := range c.all() {
			c.net.MuteRange(from.id, to.id, r)
		}
	}
}
