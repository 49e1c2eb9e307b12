package placement

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Neither a follower nor a leader can tell by itself that it is cut off.
func TestIsolatedReplicaServesNoLinearizableQuery(t *testing.T) {
	for _, proof := range []Proof{ProofQuorum, ProofLease} {
		for victim := range 3 {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3, proof)
				isolated, other := c.nodes[victim], c.nodes[(victim+1)%3]
				isolated.take(t, 1)
				c.net.Isolate(isolated.id)
				for _, linearizable := range []bool{false, true} {
					_, err := isolated.client.callLocal(t.Context(), &pontoonpb.PlacementCall{
						Kind: &pontoonpb.PlacementCall_Query{Query: &pontoonpb.BookQuery{Settings: true, Linearizable: linearizable}},
					})
					if _, refused := errors.AsType[*ids.NotLeaderError](err); refused != linearizable {
						t.Errorf("node %d, linearizable=%t: error %v", isolated.id, linearizable, err)
					}
				}
				c.must(other.client.PutSetting(t.Context(), "test", []byte("new")))
				for _, n := range c.nodes { // so that its copy stays stale
					c.net.MuteRange(n.id, isolated.id, ids.PlacementRange)
				}
				c.net.Reconnect(isolated.id)
				time.Sleep(5 * time.Second)
				if all, err := isolated.client.CurrentSettings(t.Context()); string(all["test"]) != "new" {
					t.Errorf("node %d reads %q, error %v", isolated.id, all, err)
				}
			})
		}
	}
}

// Raft answers the ReadIndex of a single voter at once, even while that voter replays its log.
func TestNewLeaderAppliesBeforeItReads(t *testing.T) {
	s := &Service{term: 7}
	s.state.Applied.Term = 6
	var got error
	stateMachine{s}.beginRead(nil, func(r catalog.Result) { got = r.Err })
	if _, refused := errors.AsType[*ids.NotLeaderError](got); !refused {
		t.Errorf("error %v, want one that the client retries", got)
	}
}

func TestIsolatedLeaderServesNoPreview(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, ProofLease)
		c.nodes[0].take(t, 1)
		q := &pontoonpb.PlanQuery{Suppose: &pontoonpb.SetNodeState{Node: 1, State: pontoonpb.NodeState_NODE_LEAVING}}
		_, err := c.nodes[0].client.Plan(t.Context(), q)
		c.must(err)
		leader := c.nodes[c.nodes[0].client.SequencerNode()-1]
		c.net.Isolate(leader.id)
		_, err = leader.client.callLocal(t.Context(), &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_Plan{Plan: q}})
		if _, refused := errors.AsType[*ids.NotLeaderError](err); !refused {
			t.Errorf("error %v, want one that the client retries", err)
		}
	})
}

func TestReadsWithoutQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, ProofLease)
		n := c.nodes[0]
		n.take(t, 1)
		c.net.Isolate(n.id)
		if _, err := n.client.CurrentNodes(t.Context()); !errors.Is(err, exchange.ErrNoSequencer) {
			t.Errorf("a linearizable read without a deadline returns %v", err)
		}
		if nodes, err := n.client.StaleNodes(t.Context()); len(nodes) != 3 {
			t.Errorf("a stale read returns %v, %v", nodes, err)
		}
	})
}
