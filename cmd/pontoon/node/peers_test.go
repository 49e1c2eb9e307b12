package node

import (
	"context"
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/bootstrap"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// TestPeersFollowTheNewestProcess: the catalog and gossip report the same moves at different times. The
// address of the newest process counts, whatever its source.
func TestPeersFollowTheNewestProcess(t *testing.T) {
	var p peers
	for _, s := range []struct {
		url         string
		incarnation uint64
		want        string
	}{
		{"http://10.0.0.1:2380", 0, "10.0.0.1:2380"}, // known from the last start
		{"http://10.0.0.2:2380", 3, "10.0.0.2:2380"},
		{"http://10.0.0.3:2380", 4, "10.0.0.3:2380"},
		{"http://10.0.0.2:2380", 3, "10.0.0.3:2380"}, // late news of an older process
		{"http://10.0.0.5:2380", 4, "10.0.0.5:2380"},
	} {
		p.set(7, []string{s.url}, s.incarnation)
		if got, ok := p.resolve(7); got != s.want || !ok {
			t.Errorf("after %s as process %d it is at %s, %v; want %s", s.url, s.incarnation, got, ok, s.want)
		}
	}
	if !p.newProcess(7, 4) || p.newProcess(7, 4) || p.newProcess(7, 3) || !p.newProcess(7, 5) {
		t.Error("a process is new exactly once, and only if no later one was seen")
	}
}

// nodeWithEngine returns a node that can save its identity. Nothing else of it is there.
func nodeWithEngine(t *testing.T) *Node {
	t.Helper()
	engine, err := storage.Open(storage.Config{
		Dir: "data", FS: vfs.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
	})
	if err != nil {
		t.Fatal(err)
	}
	return &Node{id: bootstrap.Identity{Node: 1}, data: engine, log: zap.NewNop()}
}

// TestMovedPeersAreRemembered: the nodes move to other addresses one after the other. Then all start at once,
// and can learn the addresses of the others only from their own disks.
func TestMovedPeersAreRemembered(t *testing.T) {
	n := nodeWithEngine(t)
	var err error
	n.client, err = placement.NewClient(placement.ClientConfig{Node: 1, Nodes: []ids.NodeID{2}, Transport: simnet.New(simnet.Options{}).Join(1, 1)})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel() // it knows by now where the placement group is
	for _, url := range []string{"http://10.0.0.2:2380", "http://10.0.1.2:2380"} {
		if err := (&registrar{n: n}).followCluster(ctx, []placement.NodeInfo{{ID: 1}, {ID: 2, PeerURLs: []string{url}}}); err != nil {
			t.Fatal(err)
		}
		id, _, err := bootstrap.LoadIdentity(n.data)
		if err != nil || len(id.Peers) != 2 || id.Peers[1].PeerURLs[0] != url {
			t.Errorf("the next start knows %v, not %s: %v", id.Peers, url, err)
		}
	}
}

// TestPlacementIsNotForgotten: the placement group has moved since this node started, and for a moment the
// directory does not answer. The node must not save the group's first place again, because no replica may be
// left there.
func TestPlacementIsNotForgotten(t *testing.T) {
	n := nodeWithEngine(t)
	n.id.Placement, n.known.Placement = []ids.NodeID{2}, []ids.NodeID{4}
	var err error
	n.client, err = placement.NewClient(placement.ClientConfig{Node: 1, Nodes: []ids.NodeID{4}, Transport: simnet.New(simnet.Options{}).Join(1, 1)})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if err := (&registrar{n: n}).followCluster(ctx, []placement.NodeInfo{{ID: 1}, {ID: 4}}); err != nil {
		t.Fatal(err)
	}
	if id, _, err := bootstrap.LoadIdentity(n.data); err != nil || len(id.Placement) != 1 || id.Placement[0] != 4 {
		t.Errorf("it looks for the placement group on %v: %v", id.Placement, err)
	}
}

// TestGoneMembersAreNotAwaited: a member was added by mistake, and removed before it started. The other nodes
// do not wait for it any more.
func TestGoneMembersAreNotAwaited(t *testing.T) {
	var p peers
	p.know([]placement.NodeInfo{{ID: 1, ClientURLs: []string{"http://a"}}, {ID: 2, State: pontoonpb.NodeState_NODE_GONE}})
	if p.incomplete() {
		t.Error("the catalog is read twice a second for ever")
	}
}

// TestGoneNodesAreForgotten: a removed node has no address any more, even if late news about it arrives.
func TestGoneNodesAreForgotten(t *testing.T) {
	var p peers
	p.set(2, []string{"http://10.0.0.2:2380"}, 1)
	p.know([]placement.NodeInfo{{ID: 1}, {ID: 2, State: pontoonpb.NodeState_NODE_GONE}})
	p.set(2, []string{"http://10.0.0.2:2380"}, 2) // from gossip
	if addr, ok := p.resolve(2); ok {
		t.Errorf("it is looked for at %s", addr)
	}
}

// TestRemovedNodeEnds: a node finds in the catalog that it was removed, or is told so when it returns after a
// network failure. It ends, and its data directory cannot be used any more.
func TestRemovedNodeEnds(t *testing.T) {
	n := nodeWithEngine(t)
	err := (&registrar{n: n}).followCluster(t.Context(), []placement.NodeInfo{{ID: 1, State: pontoonpb.NodeState_NODE_GONE}, {ID: 2}})
	if id, _, lerr := bootstrap.LoadIdentity(n.data); !errors.Is(err, ErrRemoved) || !id.Removed {
		t.Errorf("%v; the next start knows that: %v, %v", err, id.Removed, lerr)
	}
	n.ready, n.failed = make(chan struct{}), make(chan error, 1)
	close(n.ready)
	n.rejected(2, catalog.DiskError(1, "n1", 5, 6))
	n.rejected(3, removedFrom(t))
	if err := <-n.Err(); !errors.Is(err, ErrRemoved) {
		t.Errorf("refused: %v", err)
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
