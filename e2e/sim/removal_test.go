package sim

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// withoutRepair keeps placement from replacing the replicas that a test removes.
func withoutRepair(_ int, cfg *node.Config) { cfg.Balance.Paused = map[string]bool{"repair": true} }

// removeReplica requests the removal of a node's replica of a key's range. The request goes through another
// node.
func removeReplica(ctx context.Context, c *Cluster, through int, key string, i int) error {
	_, err := c.Node(through).Process().ChangeReplicas(ctx, []byte(key), &pontoonpb.ChangeReplicasRequest{Remove: []uint64{uint64(c.Node(i).id)}})
	return err
}

// moveReplica moves a replica of a key's range between two nodes.
func moveReplica(c *Cluster, through int, key string, from, to int) {
	c.t.Helper()
	old, next := uint64(c.Node(from).id), uint64(c.Node(to).id)
	for _, step := range []*pontoonpb.ChangeReplicasRequest{{Add: next}, {Promote: []uint64{next}, Remove: []uint64{old}}} {
		c.Eventually(10*time.Second, "the replica moves", func() error {
			return errorOf(c.Node(through).Process().ChangeReplicas(context.Background(), []byte(key), step))
		})
	}
}

// replicaGone returns an error while a node has a replica of a range, removed or not.
func replicaGone(c *Cluster, r ids.RangeID, i int) error {
	for _, s := range c.Node(i).Process().Statuses() {
		if s.Descriptor.ID == r {
			return fmt.Errorf("node %d has %v, %+v", i, s.Descriptor, s.Raft)
		}
	}
	return nil
}

// awaitThere waits until a node reads the value that was put at k.
func awaitThere(c *Cluster, i int) {
	c.t.Helper()
	c.Eventually(time.Minute, "the range serves again", func() error {
		v, err := get(c, i, "k")
		if err == nil && v != "there" {
			return fmt.Errorf("k=%q", v)
		}
		return err
	})
}

// TestPowerOffAfterRemoval: a range shrinks from two replicas to one, as after a move of a range with a
// single replica. The removed replica is destroyed, and then the power of the remaining node fails. The
// remaining replica must not wait for the vote of the other one.
func TestPowerOffAfterRemoval(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Splits: -1, Policy: node.LeadersSpread, Configure: withoutRepair})
		mustPut(t, c, 1, "k", "there")
		stays := c.Leader(RangeID(0))
		for i := 1; i <= 3; i++ {
			if i == stays {
				continue
			}
			time.Sleep(time.Second)
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			err := removeReplica(ctx, c, stays, "k", i)
			cancel()
			if err != nil {
				t.Fatal(err)
			}
		}
		for i := 1; i <= 3; i++ { // the other nodes are destroyed
			if i != stays {
				c.Eventually(20*time.Second, "removed", func() error { return replicaGone(c, RangeID(0), i) })
			}
		}
		c.Node(stays).crash(vfs.CrashCloneCfg{UnsyncedDataPercent: 0})
		time.Sleep(time.Second)
		c.Node(stays).Restart()
		awaitThere(c, stays)
	})
}

// TestRemovedLeads: one of two replicas is removed, and leads when the removal is committed. It must not stop
// before the other one knows.
func TestRemovedLeads(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Splits: -1, Policy: node.LeadersSpread, Configure: withoutRepair})
		mustPut(t, c, 1, "k", "there")
		stays, goes, other := 3, 1, 2
		c.Transfer(RangeID(0), stays)
		time.Sleep(time.Second)
		remove := func(i int) error {
			ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
			defer cancel()
			return removeReplica(ctx, c, stays, "k", i)
		}
		if err := remove(other); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		c.Cut(goes, stays) // it gets the entry, and its answers are lost
		_ = remove(goes)   // the outcome is unknown
		c.Node(stays).Kill()
		c.HealNetwork()
		time.Sleep(3 * time.Second)
		c.Node(stays).Restart()
		last := 0
		for end := time.Now().Add(10 * time.Second); replicaGone(c, RangeID(0), goes) != nil && time.Now().Before(end); {
			time.Sleep(50 * time.Microsecond)
			if l := c.Leader(RangeID(0)); l != last {
				if last = l; l == goes {
					c.SlowLink(goes, stays, 50*time.Millisecond, time.Millisecond)
				}
			}
		}
		c.Node(stays).Kill()
		c.SlowLink(goes, stays, 0, 0)
		time.Sleep(time.Second)
		c.Node(stays).Restart()
		awaitThere(c, stays)
	})
}

// TestBookReplicaKnowsItWasRemoved: in a cluster of four nodes the placement group has one replica too many.
// The replica that is removed learns that this is committed. The leader has a slow disk and has not applied
// it. The replica must stop all the same: if another node dies, only its node can get a replica.
func TestBookReplicaKnowsItWasRemoved(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var slow atomic.Int64
		c := New(t, Options{Seed: 1, Nodes: 4, Splits: -1, Configure: func(i int, cfg *node.Config) {
			cfg.Balance.RepairAfter = 10 * time.Second
			wait := cfg.SyncDelay
			cfg.SyncDelay = func() {
				if wait(); slow.Load() == int64(i) {
					time.Sleep(150 * time.Millisecond)
				}
			}
		}})
		s := c.Sequencer()
		slow.Store(int64(s))
		holders := func() (in []int) {
			if err := c.eachRange(s, func(d *ids.Descriptor) error {
				for i := 1; i <= 4; i++ {
					if _, ok := d.On(c.Node(i).id); ok && d.ID == ids.PlacementRange {
						in = append(in, i)
					}
				}
				return nil
			}); err != nil {
				t.Error(err)
			}
			return in
		}
		c.Eventually(30*time.Second, "three replicas of the placement group", func() error {
			if in := holders(); len(in) != 3 {
				return fmt.Errorf("%v", in)
			}
			return nil
		})
		slow.Store(0)
		time.Sleep(5 * time.Second)
		victim := 0
		for _, i := range holders() {
			if i != s {
				victim = i
			}
		}
		c.Kill(victim)
		c.Eventually(time.Minute, "nothing left on the dead node", func() error {
			n, err := c.Replicas(s, victim)
			if n > 0 {
				return fmt.Errorf("it counts with %d replicas", n)
			}
			return err
		})
	})
}

// TestReadThroughNodeThatLostItsRanges: a node has led all ranges and then has no replicas, as before it
// leaves. Its clients can still read there.
func TestReadThroughNodeThatLostItsRanges(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Splits: -1, Policy: node.LeadersSpread, Configure: withoutRepair})
		c.Transfer(RangeID(0), 1)
		time.Sleep(time.Second)
		if err := c.Split(1, "m"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		keys := []string{"a", "z"}
		for _, key := range keys {
			mustPut(t, c, 1, key, "there")
		}
		for _, key := range keys {
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			d, err := c.Node(2).Process().RangeOf(ctx, []byte(key))
			if err != nil {
				t.Fatal(err)
			}
			c.Transfer(d.ID, 2)
			time.Sleep(time.Second)
			if err := removeReplica(ctx, c, 2, key, 1); err != nil {
				t.Fatal(err)
			}
			cancel()
		}
		time.Sleep(10 * time.Second)
		for _, key := range keys {
			begun := time.Now()
			if v, err := get(c, 1, key); err != nil || v != "there" || time.Since(begun) > time.Second {
				t.Errorf("%s=%q after %v: %v", key, v, time.Since(begun), err)
			}
		}
	})
}

// TestRefusedKnowsItWasRemoved: a dead node was replaced, and learns that when it returns. Its next start
// must know it without help, because the nodes that could tell may be gone by then.
func TestRefusedKnowsItWasRemoved(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1})
		c.Kill(3)
		c.SetState(1, 3, pontoonpb.NodeState_NODE_GONE)
		for start := 1; start <= 2; start++ {
			if err := c.Node(3).RestartToFail(20 * time.Second); !errors.Is(err, node.ErrRemoved) {
				t.Errorf("start %d: %v", start, err)
			}
			c.must(c.Node(3).Stop())
			c.Kill(1)
			c.Kill(2)
		}
	})
}
