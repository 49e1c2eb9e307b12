package node

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/placement/setting"
)

// TestUnreachableLeader builds the chain edge – relay – sequencer – leader. The node at the edge reaches the
// sequencer but not the leader, which cannot be evicted. It alone must report that it is not ready.
func TestUnreachableLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, net := startNetwork(t, 4)
		settings := `{"leaderPolicy": 1, "paused": {"drain": true, "leaders": true}}` // 1: spread
		if err := nodes[0].client.PutSetting(t.Context(), setting.Balance, []byte(settings)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second) // until the agents have read the settings
		take := func(is func(n *Node) bool) *Node {
			i := slices.IndexFunc(nodes, is)
			n := nodes[i]
			nodes = slices.Concat(nodes[:i], nodes[i+1:])
			return n
		}
		sequencer := take(func(n *Node) bool { return n.Sequencer() == n.ID() })
		d := sequencer.Statuses()[0].Descriptor
		leader := take(func(n *Node) bool { _, ok := d.On(n.ID()); return ok })
		edge, relay := nodes[0], nodes[1]
		for _, n := range []*Node{sequencer, edge, relay} {
			n.Transfer(d.ID, leader.ID())
		}
		time.Sleep(time.Second)
		for _, link := range [][2]*Node{{relay, leader}, {edge, leader}, {edge, sequencer}} {
			net.Cut(link[0].ID(), link[1].ID())
			net.Cut(link[1].ID(), link[0].ID())
			time.Sleep(5 * time.Second) // one at a time, so that the leader keeps its quorum
		}
		time.Sleep(10 * time.Second)
		for name, n := range map[string]*Node{"edge": edge, "relay": relay, "sequencer": sequencer} {
			if err := (clusterView{n}).ReachesLeaders(); (err != nil) != (n == edge) {
				t.Errorf("%s: %v", name, err)
			}
		}
		net.HealAll()
		time.Sleep(3 * time.Second)
		if err := (clusterView{edge}).ReachesLeaders(); err != nil {
			t.Errorf("after the links have healed: %v", err)
		}
	})
}
