package node

import (
	"testing"

	"github.com/pontoon-kv/pontoon/cluster/memberlist"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestPeersFollowTheNewestProcess: the member list and gossip report the same moves at different times.
func TestPeersFollowTheNewestProcess(t *testing.T) {
	l := &memberlist.List{Nodes: []catalog.Node{{ID: 7, Incarnation: 3, PeerURLs: []string{"http://10.0.0.1:2380"}}}}
	p := peers{Keeper: memberlist.NewKeeper(memberlist.Config{}, l)}
	for _, s := range []struct {
		url         string
		incarnation uint64
		want        string
	}{
		{"http://10.0.0.2:2380", 3, "10.0.0.1:2380"}, // the process has yet to learn of a member update
		{"http://10.0.0.3:2380", 4, "10.0.0.3:2380"},
		{"http://10.0.0.2:2380", 3, "10.0.0.3:2380"}, // late news of an older process
		{"http://10.0.0.5:2380", 4, "10.0.0.5:2380"},
	} {
		p.noteGossip(7, []string{s.url}, s.incarnation)
		if got, ok := p.resolve(7); got != s.want || !ok {
			t.Errorf("after %s as process %d it is at %s, %v; want %s", s.url, s.incarnation, got, ok, s.want)
		}
	}
	p.Keeper = memberlist.NewKeeper(memberlist.Config{}, l.Without([]ids.NodeID{7}, nil))
	if addr, ok := p.resolve(7); ok {
		t.Errorf("a removed node is looked for at %s", addr)
	}
	if !p.newProcess(7, 4) || p.newProcess(7, 4) || p.newProcess(7, 3) || !p.newProcess(7, 5) {
		t.Error("a process is new exactly once, and only if no later one was seen")
	}
}

// removedFrom returns the catalog's refusal of a node that was removed.
func removedFrom(t *testing.T) error {
	t.Helper()
	b := catalog.New(catalog.Bootstrap{Nodes: []catalog.Node{{ID: 1, Name: "n1"}}})
	b.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_SetNodeState{
		SetNodeState: &pontoonpb.SetNodeState{Node: 1, State: pontoonpb.NodeState_NODE_GONE}}})
	return b.CheckDisk(1, 5)
}
