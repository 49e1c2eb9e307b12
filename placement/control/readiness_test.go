package control

import (
	"testing"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// clusterWithDownVoter has the live nodes 1 to 4, and a range with a voter on node 5, which is down.
func clusterWithDownVoter(state balancer.NodeState) balancer.Cluster {
	c := balancer.Cluster{Ranges: []balancer.Range{{Leader: 1, Desc: &ids.Descriptor{
		ID: ids.FirstUserRange, Span: ids.UserSpace,
		Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 1}, {Node: 2, Replica: 2}, {Node: 5, Replica: 3}},
	}}}}
	for id := range ids.NodeID(5) {
		c.Nodes = append(c.Nodes, balancer.Node{ID: id + 1, Live: id < 4})
	}
	c.Nodes[4].State = state
	return c
}

func TestRepairsHoldBackHalfTheNodes(t *testing.T) {
	var s reports
	s.forget()
	c := clusterWithDownVoter(balancer.Gone)
	expect := func(node ids.NodeID, joined bool, active uint32) {
		t.Helper()
		if got := s.repairsFor(c, node, joined).Active; got != active {
			t.Errorf("node %d waits for %d repairs, want %d", node, got, active)
		}
	}
	expect(1, false, 1)
	expect(2, false, 1)
	expect(3, false, 0)
	expect(1, false, 1)
	expect(4, true, 1)
	c.Now += silentAfter // the others have stopped asking
	expect(3, false, 1)
}

func TestJoinedNodeWaitsForUnreachableVoter(t *testing.T) {
	var s reports
	s.forget()
	c := clusterWithDownVoter(balancer.Up)
	if joined, restarted := s.repairsFor(c, 4, true).Active, s.repairsFor(c, 4, false).Active; joined != 1 || restarted != 0 {
		t.Errorf("a new node waits for %d repairs and a restarted one for %d, want 1 and 0", joined, restarted)
	}
}
