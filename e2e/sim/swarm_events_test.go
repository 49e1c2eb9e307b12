package sim

// This file has the operator's large interventions in TestSwarm: a recovery and a rolling upgrade.

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
)

// loseQuorumAndRecover destroys a majority of some range's voters under load, and runs range recover. It waits
// for a moment at which the survivors hold every committed entry, so the checkers need not tolerate any loss.
// At any other moment, a forced recovery may lose acknowledged writes; destroyNodes checks whose.
func (r *swarmRun) loseQuorumAndRecover() {
	c, w, rng := r.c, r.w, r.rng
	for range 20 {
		r.sleepUpTo(500 * time.Millisecond)
		voters := oneOf(rng, c.raft.ranges()...).Replicas
		var lost []ids.NodeID
		for _, k := range rng.Perm(len(voters))[:(len(voters)+1)/2] {
			lost = append(lost, voters[k].Node)
		}
		if !c.raft.survives(lost) || !c.destroy(lost) {
			continue
		}
		time.Sleep(noticed)
		w.compactAsked.Store(math.MaxInt64) // the recovery compacts at a revision that is not known yet
		w.recovered.Store(true)
		r.archiving.Store(true)
		var report *pontoonpb.RecoveryReport
		c.Eventually(time.Minute, fmt.Sprintf("seed %d: range recover", c.Seed()), func() (err error) {
			req := &pontoonpb.RecoveryRequest{AllowPartialTxns: true} // the test knows that nothing is lost, but the nodes cannot
			report, err = c.recoverWith(context.Background(), oneOf(rng, c.staying()...).index, req)
			c.Logf("range recover: %v, %v", report, err)
			return err
		})
		r.archiving.Store(false)
		w.compactAsked.Store(max(report.Compacted, w.seen()))
		// If the voters were counted in the middle of a change, no quorum may have been lost after all. The
		// recovery then removes no nodes.
		for _, i := range c.indexes(lost) {
			c.Eventually(time.Minute, "the lost nodes are removed", func() error {
				return c.trySetState(c.staying()[0].index, i, pontoonpb.NodeState_NODE_GONE)
			})
		}
		return
	}
	c.Logf("no quorum can be lost without losing writes")
}

func (c *Cluster) indexes(of []ids.NodeID) (nodes []int) {
	for _, n := range c.all() {
		if slices.Contains(of, n.id) {
			nodes = append(nodes, n.index)
		}
	}
	return nodes
}

// destroy cuts the power of nodes. They stay down permanently, unless they have just committed an entry that no
// other node holds. It reports whether they do.
func (c *Cluster) destroy(lost []ids.NodeID) bool {
	nodes := c.indexes(lost)
	if len(c.staying()) <= len(nodes) {
		return false
	}
	for _, i := range nodes {
		c.PowerOff(i)
	}
	if !c.raft.survives(lost) {
		c.Heal()
		return false
	}
	c.lose(nodes...)
	for _, i := range nodes {
		c.Node(i).destroyed.Store(true)
	}
	return true
}

// isOld reports whether a node has yet to restart for the upgrade.
func (s *swarm) isOld(i int) bool { return !s.upgraded.Load() && (s.opt.Seed>>i)&1 == 0 }

// unfinishUpgrade restarts a new cluster with the data of the first release, which has no features. The leader enables
// the baseline, and the others stay off until finish-upgrade.
func (c *Cluster) unfinishUpgrade() {
	time.Sleep(time.Second) // until every placement replica has applied the features
	for _, n := range c.all() {
		c.must(n.Stop())
	}
	for _, n := range c.all() {
		c.editEngine(n, c.config(n).PlacementDir(), func(w *storage.WriteSet) {
			w.DeleteSystem([]byte{ids.SpaceSystem, 'f'}) // see catalog.Record
		})
		engine, err := storage.Open(storage.Config{Dir: c.config(n).EngineDir(), FS: n.disk(), CacheBytes: 1 << 20, MemTableBytes: 1 << 20})
		c.must(err)
		c.must(engine.SetNodeValue("format", []byte{1}))
		c.must(engine.SetNodeValue("small-blobs", nil))
		c.must(errors.Join(engine.Close(), n.disk().RemoveAll(n.dataDir()+"DAMAGE")))
	}
	c.Heal()
	c.AwaitReady(ProgressWithin)
}

// editEngine writes to an engine of a stopped node.
func (c *Cluster) editEngine(n *Node, dir string, edit func(*storage.WriteSet)) {
	engine, err := storage.Open(storage.Config{Dir: dir, FS: n.disk(), CacheBytes: 1 << 20, MemTableBytes: 1 << 20})
	c.must(err)
	writes, batch := storage.NewWriteSet(), engine.NewBatch()
	edit(writes)
	c.must(errors.Join(batch.ApplyWrites(writes.Bytes()), batch.Commit(true)))
	writes.Release()
	batch.Close()
	c.must(engine.Close())
}

// upgrade restarts the old nodes one at a time, and then keeps trying to finish the upgrade in the background.
func (r *swarmRun) upgrade() {
	c := r.c
	var old []*Node
	for _, n := range c.staying() {
		if r.isOld(n.index) {
			old = append(old, n)
		}
	}
	r.upgraded.Store(true)
	for _, n := range old {
		c.Logf("upgrade %d", n.index)
		c.must(n.Stop())
		n.Restart()
		time.Sleep(500 * time.Millisecond)
	}
	finished := false
	r.every(3*time.Second, func(ctx context.Context, n *Node, _ *rand.Rand) {
		finished = finished || r.finishUpgrade(ctx, n) == nil
	})
}

func (r *swarmRun) finishUpgrade(ctx context.Context, n *Node) error {
	_, err := call(auth.AsNode(ctx), n, func(ctx context.Context, p *node.Node) (*pontoonpb.Recorded, error) {
		return p.Admin().FinishUpgrade(ctx, &pontoonpb.FinishUpgrade{})
	})
	r.c.Logf("finish-upgrade: %v", err)
	return err
}
