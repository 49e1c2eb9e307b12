package sim

import (
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// leadersExcept returns the state of the range leaders on all nodes but one.
func leadersExcept(c *Cluster, except int) map[ids.RangeID]multiraft.Status {
	leaders := map[ids.RangeID]multiraft.Status{}
	for _, n := range c.all() {
		if n.index == except {
			continue
		}
		for _, s := range n.Process().Statuses() {
			if s.Raft.Role == multiraft.Leader {
				leaders[s.Raft.Range] = s.Raft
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
	synctest.Test(t, func(t *testing.T) {
		w := newSequencerWorld(t, nodes, ranges)
		victim := w.Sequencer()
		watcher := w.watch(victim%nodes + 1)
		putFirst := func(n *Node) error { return w.put(n, 0) }
		w.offer(5, 10, putFirst)()
		w.awaitEvents(watcher, 5)
		time.Sleep(5 * time.Second)
		idle := leadersExcept(w.Cluster, victim)
		maps.DeleteFunc(idle, func(r ids.RangeID, s multiraft.Status) bool { return r <= RangeID(0) || !s.Asleep })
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
		checked, after := 0, leadersExcept(w.Cluster, victim)
		for r, s := range idle {
			if after[r].Term == s.Term && after[r].Last > s.Last {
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
