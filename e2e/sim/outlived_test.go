package sim

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestRemovedReplicaOutlivesRange: a replica learns that its removal is committed. Before it can ask the
// other replicas whether they know, the neighbour absorbs the range. So no replica is left that could answer.
// The removed replica must stop all the same, and watchers on its node must not wait for it.
func TestRemovedReplicaOutlivesRange(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var slow atomic.Int64
		c := New(t, Options{Seed: 1, Nodes: 4, Splits: 1, Policy: node.LeadersSpread, Configure: func(i int, cfg *node.Config) {
			cfg.Balance.Paused = map[string]bool{}
			for _, name := range []string{"repair", "split", "spread", "replicas", "hot", "leaders", "merge"} {
				cfg.Balance.Paused[name] = true
			}
			wait := cfg.SyncDelay
			cfg.SyncDelay = func() {
				if wait(); slow.Load() == int64(i) {
					time.Sleep(50 * time.Millisecond)
				}
			}
		}})
		left, right := Key(0), Key(Keys-1) // with replicas on nodes 1 to 3 and 2 to 4
		change := func(req *pontoonpb.ChangeReplicasRequest) {
			c.Eventually(20*time.Second, "a change of replicas", func() error {
				ctx, cancel := context.WithTimeout(context.Background(), time.Second)
				defer cancel()
				_, err := c.Node(1).Process().ChangeReplicas(ctx, []byte(right), req)
				return err
			})
		}
		last := func() (applied uint64) {
			for _, s := range c.Node(4).Process().Statuses() {
				if s.Descriptor.ID == RangeID(1) {
					applied = s.Raft.Applied
				}
			}
			return applied
		}
		change(&pontoonpb.ChangeReplicasRequest{Add: uint64(c.Node(1).id)})
		change(&pontoonpb.ChangeReplicasRequest{Promote: []uint64{uint64(c.Node(1).id)}})
		from := mustPut(t, c, 1, right, "1")
		f := c.follow(4, from)
		defer func() { f.stop(); <-f.done }()
		time.Sleep(2 * time.Second)
		// The followers have the entry, and learn that it is committed, before the leader applies it.
		slow.Store(int64(c.Leader(RangeID(1))))
		for i := 1; i <= 3; i++ {
			if int64(i) != slow.Load() { // or it would confirm the removal without being asked
				c.net.MuteRange(c.Node(i).id, c.Node(4).id, RangeID(1))
			}
		}
		before, removed := last(), make(chan struct{})
		go func() {
			defer close(removed)
			change(&pontoonpb.ChangeReplicasRequest{Remove: []uint64{uint64(c.Node(4).id)}})
		}()
		for last() == before {
			time.Sleep(100 * time.Microsecond)
		}
		for i := 1; i <= 3; i++ {
			c.SlowLink(4, i, 700*time.Millisecond, 0)
		}
		<-removed
		slow.Store(0)
		c.Eventually(600*time.Millisecond, "merged", func() error { return c.Merge(1, left) })
		if last() <= before {
			t.Fatal("not the case that was meant: the replica has gone already")
		}
		time.Sleep(time.Second)
		for i := 1; i <= 3; i++ {
			c.SlowLink(4, i, 0, 0)
		}
		mustPut(t, c, 1, right, "2")
		c.Eventually(time.Second, "who watches on its node sees what happens", func() error {
			if _, events, wrong := f.state(); len(events) < 2 {
				return fmt.Errorf("events: %q %s", events, wrong)
			}
			return nil
		})
		c.Eventually(15*time.Second, "the replica has gone", func() error {
			if applied := last(); applied != 0 {
				return fmt.Errorf("it has applied %d", applied)
			}
			return nil
		})
	})
}
