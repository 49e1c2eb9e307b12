package control

import (
	"testing"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestRemovalLosesAgainstUndrain: the leader has decided to remove a node that may be back in service by now.
func TestRemovalLosesAgainstUndrain(t *testing.T) {
	for state, want := range map[pontoonpb.NodeState]pontoonpb.NodeState{
		pontoonpb.NodeState_NODE_UP:      pontoonpb.NodeState_NODE_UP,
		pontoonpb.NodeState_NODE_LEAVING: pontoonpb.NodeState_NODE_GONE,
	} {
		s := newService(Config{})
		k := catalog.New(catalog.Bootstrap{Nodes: []catalog.Node{{ID: 3, DiskID: 1, State: state}}})
		s.remove(balancer.Node{ID: 3})
		k.Apply(s.fake().proposed[0])
		if n, _ := k.Node(3); n.State != want {
			t.Errorf("a node that is %v becomes %v, want %v", state, n.State, want)
		}
	}
}
