package sim

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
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

// TestIdleTrafficOfLargeSettings has settings that no node follows, and one that all do.
func TestIdleTrafficOfLargeSettings(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var total atomic.Int64
		c := New(t, Options{Seed: 1, Nodes: 5, Configure: func(_ int, cfg *node.Config) {
			connect := cfg.Transport
			cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
				inner, err := connect(p)
				return peerBytes{inner, &total}, err
			}
		}})
		perSecond := func() int64 {
			const seconds = 60 // includes a full report of each node
			time.Sleep(15 * time.Second)
			before := total.Load()
			time.Sleep(seconds * time.Second)
			return (total.Load() - before) / seconds
		}
		small, put := perSecond(), c.Node(1).Process().PutSetting
		for i := range 200 {
			q := quota.Quota{Prefix: fmt.Sprintf("/tenant-%d/", i), Bytes: 8 << 30, Writes: 500}
			c.must(put(t.Context(), q.Setting(), q.Value()))
		}
		c.must(put(t.Context(), "unrelated", make([]byte, 200<<10)))
		c.must(put(t.Context(), "balance", []byte("{"+strings.Repeat(" ", 20<<10)+"}")))
		large := perSecond()
		t.Logf("idle bytes per second: %d with small settings, %d with large ones", small, large)
		if large > small*11/10 {
			t.Error("the traffic has grown by more than a tenth")
		}
	})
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
