package sim

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// terms returns the term of each range, and that of the placement group as gossip has it.
func (c *Cluster) terms() map[ids.RangeID]uint64 {
	terms := map[ids.RangeID]uint64{}
	for _, n := range c.all() {
		for _, s := range n.Process().Statuses() {
			terms[s.Descriptor.ID] = max(terms[s.Descriptor.ID], s.Raft.Term)
		}
		for _, m := range n.Process().Gossip() {
			terms[ids.PlacementRange] = max(terms[ids.PlacementRange], m.LeadsTerm)
		}
	}
	return terms
}

// TestIdleWithLosses: a fifth of the Raft messages is lost while nothing happens. Leaders at rest send few
// heartbeats, and still no follower misses one for so long that it starts an election.
func TestIdleWithLosses(t *testing.T) {
	longtest.Skip(t)
	for _, proof := range []node.SequencerProof{node.ProofQuorum, node.ProofLease} {
		t.Run(string(proof), func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c := New(t, Options{Seed: seed, Proof: proof})
				time.Sleep(10 * time.Second)
				before := c.terms()
				c.DropRaft(.2)
				time.Sleep(10 * time.Minute)
				c.DropRaft(0)
				time.Sleep(time.Second)
				for r, term := range c.terms() {
					if term != before[r] {
						t.Errorf("range %d: term %d became %d", r, before[r], term)
					}
				}
			})
		})
	}
}

// TestFirstPutAfterIdleness: the followers' own data have the first put after a rest within a tick.
func TestFirstPutAfterIdleness(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Sync: -1})
		for i := range 20 {
			time.Sleep(time.Minute + time.Duration(i)*17*time.Millisecond)
			mustPut(t, c, 1, Key(i), "value")
			time.Sleep(node.Default().HeartbeatInterval + 5*time.Millisecond)
			for _, n := range c.all() {
				req := &pb.RangeRequest{Key: []byte(Key(i)), Serializable: true}
				got, err := n.KV().Range(t.Context(), req)
				if err != nil || len(got.Kvs) != 1 {
					t.Errorf("put %d: a tick later node %d has %v, %v", i, n.index, got, err)
				}
			}
		}
	})
}
