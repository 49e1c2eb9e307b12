package memberlist

import (
	"context"
	"errors"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const drainTime = 10 * time.Second

// catalogAt returns the membership of the nodes 1 to 6, whose disk IDs equal their IDs.
func catalogAt(index uint64, removed ...ids.NodeID) placement.Membership {
	m := placement.Membership{Index: index, Group: &ids.Descriptor{}}
	for id := ids.NodeID(1); id <= 6; id++ {
		n := placement.NodeInfo{ID: id, DiskID: uint64(id)}
		if slices.Contains(removed, id) {
			n = tombstone(n)
		}
		m.Nodes = append(m.Nodes, n)
	}
	return m
}

func recovered(m placement.Membership) placement.Membership {
	m.Group = &ids.Descriptor{Generation: jump.Rebuild}
	return m
}

type node struct {
	*Keeper
	t       *testing.T
	disk    *List
	diskErr error
	quorum  func() placement.Membership
	alive   []ids.NodeID
}

func newNode(t *testing.T, self ids.NodeID) *node {
	n := &node{t: t, disk: Of(catalogAt(1))}
	n.Keeper = NewKeeper(Config{
		Self: self, DrainTime: drainTime, Changed: func(*List) {},
		Alive:   func(id ids.NodeID) bool { return slices.Contains(n.alive, id) },
		Replica: func() placement.Membership { return catalogAt(0) },
		Quorum:  func(context.Context) (placement.Membership, error) { return n.quorum(), nil },
		Save: func(l *List) error {
			if n.diskErr == nil {
				n.disk = l
			}
			return n.diskErr
		},
	}, n.disk)
	return n
}

func (n *node) restart() { n.Keeper = NewKeeper(n.cfg, n.disk) }

func (n *node) expect(err error) {
	n.t.Helper()
	if err != nil && !errors.Is(err, n.diskErr) {
		n.t.Fatal(err)
	}
}

func (n *node) read(m placement.Membership) {
	n.quorum = func() placement.Membership { return m }
	_, err := n.Refresh(n.t.Context())
	n.expect(err)
}

// fetch runs the keeper until it has handled a peer's list.
func (n *node) fetch(encoded []byte) error {
	ctx, cancel := context.WithTimeout(n.t.Context(), time.Millisecond)
	defer cancel()
	n.Offer(encoded)
	return n.Run(ctx)
}

// TestModel delivers lists late and out of order, to nodes whose disks fail. What a node has rejected once stays
// rejected after a restart, no member is ever rejected, and all nodes converge.
func TestModel(t *testing.T) {
	for seed := range uint64(200) {
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			nodes := []*node{newNode(t, 1), newNode(t, 2), newNode(t, 3)}
			sent, index := [][]byte{nodes[0].Encoded()}, uint64(1)
			var removed []ids.NodeID
			for range 40 {
				n := nodes[rng.IntN(3)]
				before := n.List()
				if rng.IntN(4) == 0 {
					n.diskErr = errors.New("power failure")
				}
				switch rng.IntN(5) {
				case 0:
					index, removed = index+1, append(removed, ids.NodeID(4+rng.IntN(3)))
				case 1:
					n.read(catalogAt(index, removed...))
				case 2:
					n.restart()
				default:
					_ = n.fetch(sent[rng.IntN(len(sent))])
				}
				n.diskErr, sent = nil, append(sent, n.Encoded())
				for id := ids.NodeID(1); id <= 6; id++ {
					if n.Rejects(id) && !slices.Contains(removed, id) || !before.Has(id) && !n.Rejects(id) || n.Index() < before.Index {
						t.Fatalf("seed %d: %v are removed, and %+v became %+v", seed, removed, before, n.List())
					}
				}
			}
			nodes[0].read(catalogAt(index, removed...))
			for _, n := range nodes[1:] {
				if _ = n.fetch(nodes[0].Encoded()); !reflect.DeepEqual(n.List(), nodes[0].List()) {
					t.Fatalf("seed %d: got %+v, want %+v", seed, n.List(), nodes[0].List())
				}
			}
		})
	}
}

func TestListsOfARecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		survivor := func(self ids.NodeID, lost ...ids.NodeID) *node {
			n := newNode(t, self)
			n.expect(n.Fence(t.Context(), lost))
			return n
		}
		rebuilt, otherSide := survivor(1, 4, 5), survivor(6, 1, 2)
		rebuilt.read(recovered(catalogAt(200, 4, 5)))
		otherSide.read(recovered(catalogAt(100, 1, 2)))
		for name, tc := range map[string]struct {
			n      *node
			adopts bool
		}{
			"a survivor":                         {survivor(2, 4, 5), true},
			"a node that took no part":           {newNode(t, 6), false},
			"a survivor of another recovery":     {survivor(6, 3), false},
			"the other side, recovered as often": {otherSide, false},
		} {
			if _ = tc.n.fetch(rebuilt.Encoded()); (tc.n.Index() == 200) != tc.adopts {
				t.Errorf("%s has %+v", name, tc.n.List())
			}
		}
	})
}

func TestRemovalOutlastsOlderCatalog(t *testing.T) {
	n := newNode(t, 1)
	n.read(catalogAt(2, 6))
	n.read(recovered(catalogAt(100)))
	if !n.Rejects(6) || n.Index() != 100 {
		t.Errorf("got %+v", n.List())
	}
}

func TestLaggingReplicaKeepsUpgradedAddresses(t *testing.T) {
	n := newNode(t, 1)
	n.disk = Of(catalogAt(0))
	n.disk.Nodes[1].PeerURLs = []string{"http://moved"}
	n.cfg.Replica = func() placement.Membership { return catalogAt(5, 6) }
	n.restart()
	if n.expect(n.ReadReplica(t.Context())); len(n.List().Node(2).PeerURLs) == 0 || !n.Rejects(6) {
		t.Errorf("got %+v", n.List())
	}
}

func TestLostVoterIsGivenUpAfterTheRebuild(t *testing.T) {
	n := newNode(t, 1)
	n.disk.Voters = []ids.NodeID{1, 2, 3}
	n.expect(n.Fence(t.Context(), []ids.NodeID{3}))
	fenced := n.GaveUp(3)
	if n.read(recovered(catalogAt(100))); fenced || !n.GaveUp(3) || n.GaveUp(2) {
		t.Errorf("given up at the fence: %t, after the rebuild: %t", fenced, n.GaveUp(3))
	}
}

func TestDrain(t *testing.T) {
	for name, end := range map[string]func(*node){
		"timeout": func(*node) { time.Sleep(drainTime / 2) },
		"fence":   func(n *node) { n.expect(n.Fence(n.t.Context(), nil)) },
		"restart": (*node).restart,
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newNode(t, 1)
			n.alive = []ids.NodeID{2}
			n.read(catalogAt(2, 2, 3))
			time.Sleep(drainTime / 2)
			n.read(catalogAt(3, 2, 3))
			if n.Check(2, 2) != nil || !rejection.Is(n.Check(2, 9), rejection.Removed) || !n.Rejects(3) {
				t.Error("only the connected node, with its own disk, may finish its requests")
			}
			end(n)
			if n.read(catalogAt(4, 2, 3)); !rejection.Is(n.Check(2, 2), rejection.Removed) {
				t.Errorf("the node is still accepted after a %s", name)
			}
		})
	}
}

func TestOwnRemoval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, peer := newNode(t, 1), newNode(t, 2)
		peer.read(catalogAt(2, 1))
		if err := n.fetch(peer.Encoded()); !errors.Is(err, ErrRemoved) || n.disk.Has(1) {
			t.Errorf("got %v, and the disk has %+v", err, n.disk)
		}
	})
}

// TestCommitted: a rejection counts as committed only if no recovery can lie between the two lists.
func TestCommitted(t *testing.T) {
	for name, tc := range map[string]struct {
		peer    ids.NodeID
		lineage uint64
		want    bool
	}{
		"a member":                  {2, 1, true},
		"a transport that has text": {2, 0, false},
		"a recovered catalog":       {2, 2, false},
		"another side's node":       {1000, 1, false},
	} {
		if got := newNode(t, 1).Committed(tc.peer, &pontoonpb.Rejection{Reason: rejection.Removed, Lineage: tc.lineage}); got != tc.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
