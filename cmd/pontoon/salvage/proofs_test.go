package salvage

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
)

// Two of three directories lack a committed write, but only one of them has lost it.
func TestOldDiskAndLaggingFollowerAreNotRewound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m, o := start(t, 3), newImages(), &oracle{}
		m.take(t, c, 1)
		must(t, c.nodes[2].Close())
		o.write(t, c.nodes[0], "k1", "k4")
		time.Sleep(2 * time.Second)
		c.close()
		m.take(t, c, 0, 2)
		if s := m.salvage(t); s.Rewound != nil || s.keys["k1"] != o.last {
			t.Errorf("%+v; keys: %v", s.Survey, s.keys)
		}
	})
}

// One node of five has become active on an old image. The proofs of the majority are from a later epoch than that image.
func TestActiveOldMinorityKeepsOtherProofs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		everywhere := func(cfg *node.Config) { cfg.Replicas = 5 }
		c, m, o := start(t, 5, everywhere), newImages(), &oracle{}
		o.write(t, c.nodes[0], "k1", "k4", "k7")
		time.Sleep(2 * time.Second)
		c.close()
		m.take(t, c, 3, 4)

		c = startOn(t, c.disk, 4, 5, everywhere)
		o.write(t, c.nodes[0], "k1", "k4", "k7")
		time.Sleep(2 * time.Second)
		c.close()
		m.take(t, c, 0, 1, 2)

		c = launch(t, m.FS.(*vfs.MemFS), 3, 5, 5, everywhere) // n5 was down since the image of n4, and so welcomes it
		time.Sleep(10 * time.Second)
		c.close()
		m.Rewind = RewindAlways
		o.check(t, m.salvage(t), o.last)
	})
}

// After a restore, an older sequencer gives a write to an idle range a revision that the range has already claimed.
func TestRewindHidesLaterWriteBelowClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m, o := start(t, 1), newImages(), &oracle{}
		for _, key := range []string{"k7", "k1", "k1"} {
			o.write(t, c.nodes[0], key)
		}
		time.Sleep(2 * time.Second)
		c.close()
		m.take(t, c, 0)
		m.editEngine(t, func(_ string, e *storage.Engine) {
			b, w, rev := e.NewBatch(), storage.NewWriteSet(), ids.Revision(o.last-1)
			defer b.Close()
			defer w.Release()
			w.PutVersion(ids.UserKey([]byte("k8")), &storage.Version{Mod: rev, Create: rev, Version: 1})
			must(t, b.ApplyWrites(w.Bytes()))
			must(t, b.Commit(true))
		})
		m.Rewind = RewindAlways
		o.check(t, m.salvage(t), o.last)
	})
}

// The only replica of an idle range moves while the revision stands still.
func TestMovedIdleRangeKeepsProof(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, holder, key := apart(t)
		m, o := newImages(), &oracle{}
		o.write(t, c.nodes[0], "k4")
		o.write(t, c.nodes[0], key, "k7") // across ranges, so that only claims can prove it
		time.Sleep(2 * time.Second)
		from := c.nodes[holder].ID()
		must(t, c.nodes[0].SetNodeState(t.Context(), from, pontoonpb.NodeState_NODE_LEAVING))
		time.Sleep(30 * time.Second)
		if slices.ContainsFunc(c.nodes[holder].Statuses(), func(s rangegroup.Status) bool { return ids.UserSpace.Covers(s.Descriptor.Span) }) {
			t.Error("the range has not moved")
		}
		m.take(t, c, 0, 1, 2)
		c.close()
		m.Rewind = RewindAlways
		o.check(t, m.salvage(t), o.last)
	})
}

// The followers of an idle range are imaged first, and its leader's node only after it has lost its replica.
func TestIdleRangeWithoutImageOfLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m, o := start(t, 4), newImages(), &oracle{}
		time.Sleep(5 * time.Second) // the leaders settle
		o.write(t, c.nodes[0], "k4")
		o.write(t, c.nodes[0], "k1")
		time.Sleep(4 * time.Second)
		idle := func(s rangegroup.Status) bool { return s.Descriptor.Span.Contains(ids.UserKey([]byte("k4"))) }
		leader := slices.IndexFunc(c.nodes, func(n *node.Node) bool {
			return slices.ContainsFunc(n.Statuses(), func(s rangegroup.Status) bool { return idle(s) && s.Leader == n.ID() })
		})
		m.take(t, c, (leader+1)%4, (leader+2)%4, (leader+3)%4)
		must(t, c.nodes[0].SetNodeState(t.Context(), c.nodes[leader].ID(), pontoonpb.NodeState_NODE_LEAVING))
		time.Sleep(15 * time.Second)
		if slices.ContainsFunc(c.nodes[leader].Statuses(), idle) {
			t.Error("the replica has not moved")
		}
		m.take(t, c, leader)
		c.close()
		m.Rewind = RewindAlways
		s := m.salvage(t)
		if o.check(t, s, o.last); len(s.Rewound.Caveats) > 0 {
			t.Errorf("%+v", s.Rewound)
		}
	})
}

// The last start has recorded no claims, as after a rollback to 0.4.0, but the file of an earlier start is still there.
func TestOldClaimsDoNotPreventInference(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, o := newImages(), &oracle{}
		for range 2 {
			c := startOn(t, m.FS.(*vfs.MemFS), 2, 2)
			o.write(t, c.nodes[0], "k1")
			time.Sleep(2 * time.Second)
			c.close()
		}
		must(t, m.removeClaimsOf("/n1/data", 2))
		must(t, m.removeClaimsOf("/n2/data", 2))
		m.Dirs, m.Rewind = []string{dirOf(0), dirOf(1)}, RewindAlways
		s := m.salvage(t)
		if o.check(t, s, o.last); !slices.Equal(s.Rewound.Caveats, []string{caveatInferred}) {
			t.Errorf("%+v", s.Rewound)
		}
	})
}

// An old image forms a quorum with a node that was down since, which then claims revisions whose writes it lacks.
func TestOldDiskMisleadsLaggingFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m, o := start(t, 3), newImages(), &oracle{}
		o.write(t, c.nodes[0], "k1", "k4", "k7")
		time.Sleep(2 * time.Second)
		must(t, c.nodes[1].Close())
		m.take(t, c, 0, 1)
		o.write(t, c.nodes[0], "k1", "k4", "k7")
		time.Sleep(2 * time.Second)
		c.close()
		m.take(t, c, 2)

		c = startOn(t, m.FS.(*vfs.MemFS), 2, 3)
		time.Sleep(3 * time.Second)
		d, err := c.nodes[0].RangeOf(t.Context(), []byte("k4"))
		must(t, err)
		c.nodes[0].Transfer(d.ID, c.nodes[1].ID())
		time.Sleep(6 * time.Second)
		c.close()
		o.check(t, m.salvage(t), o.last-1)
	})
}

// Here the follower is only partitioned, so a file from before the restore receives its later claims.
func TestOldDiskMisleadsRunningFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var restored node.Config
		c, old, m, o := start(t, 3, func(cfg *node.Config) { restored = *cfg }), newImages(), newImages(), &oracle{}
		o.write(t, c.nodes[0], "k1", "k4", "k7")
		time.Sleep(2 * time.Second)
		c.net.Isolate(c.nodes[1].ID())
		time.Sleep(5 * time.Second)
		o.write(t, c.nodes[0], "k1")
		time.Sleep(15 * time.Second) // the connections break, so that no delayed greeting is newer than the image
		old.take(t, c, 2)
		o.write(t, c.nodes[0], "k1", "k4", "k7")
		time.Sleep(2 * time.Second)
		must(t, c.nodes[0].Close())
		must(t, c.nodes[2].Close())

		restored.FS = old.FS
		n, err := node.New(restored)
		must(t, err)
		c.nodes[2] = n
		c.net.Reconnect(c.nodes[1].ID())
		must(t, n.Start(t.Context()))
		time.Sleep(10 * time.Second)
		d, err := n.RangeOf(t.Context(), []byte("k4"))
		must(t, err)
		n.Transfer(d.ID, c.nodes[1].ID())
		time.Sleep(6 * time.Second)
		c.close()
		m.take(t, c, 0, 1)
		m.take(t, &cluster{disk: old.FS.(*vfs.MemFS)}, 2)
		o.check(t, m.salvage(t), o.last-1)
	})
}
