package sim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// rollOut restarts nodes as Kubernetes does: the next one stops as soon as the last is ready. Ranges split while a node
// is down, and one node may be replaced by another with an empty disk.
func (r *swarmRun) rollOut() {
	r.c.awaitDiskChecks()
	r.expect(repairedWithin, "every range can lose a node", func(context.Context) error { return r.toleratesStop(nil, nil) })
	nodes := r.c.staying()
	replaced := r.rng.IntN(4)
	for step, i := range r.rng.Perm(len(nodes))[:3] {
		if r.c.t.Failed() {
			return
		}
		n := nodes[i]
		if step == replaced {
			r.replaceDisk(n)
			continue
		}
		if r.rng.IntN(2) == 0 {
			r.c.PowerOff(n.index)
		}
		r.c.must(n.Stop())
		for range r.rng.IntN(3) {
			_ = r.c.Split(oneOf(r.rng, r.c.without(n.id).nodes()...).index, Key(r.rng.IntN(Keys)))
		}
		r.checkServed(r.c.without(n.id))
		committed := r.c.raft.committedIndexes()
		r.c.Restart(n.index)
		r.awaitSafeReadiness(n, committed)
	}
}

// replaceDisk destroys a node and starts a new one. The old member is removed before that, or a while afterwards.
func (r *swarmRun) replaceDisk(n *Node) {
	r.c.lose(n.index)
	n.destroyed.Store(true)
	through, removed := oneOf(r.rng, r.c.without(n.id).nodes()...), make(chan struct{})
	delay := oneOf(r.rng, 0, 0, 10*time.Second)
	time.AfterFunc(delay, func() {
		defer close(removed)
		r.expect(repairedWithin, "the member is removed", func(context.Context) error {
			return r.c.trySetState(through.index, n.index, pontoonpb.NodeState_NODE_GONE)
		})
	})
	r.checkServed(r.c.without(n.id))
	if i := r.c.Join(); i != 0 {
		if r.rng.IntN(3) == 0 {
			r.c.AwaitReady(servedWithin) // it serves, but may still be empty
			r.c.Kill(i)
			r.c.Restart(i)
		}
		r.awaitSafeReadiness(r.c.Node(i), nil)
	}
	<-removed
}

// awaitSafeReadiness delays the replication of one range to a started node, and waits for the node's readiness. At that
// moment, any node must be safe to stop.
func (r *swarmRun) awaitSafeReadiness(n *Node, committed map[ids.RangeID]uint64) {
	mute := func(id ids.RangeID) {
		for _, from := range r.c.all() {
			r.c.net.MuteRange(from.id, n.id, id)
		}
	}
	mute(oneOf(r.rng, r.c.raft.ranges()[1:]...).ID)
	defer mute(0)
	defer time.AfterFunc(oneOf(r.rng, 0, 3*time.Second, 15*time.Second), func() { mute(0) }).Stop()
	defer r.pause()() // saves CPU time, and lets ranges sleep
	r.expect(repairedWithin, "the started node is ready", func(ctx context.Context) error { return r.at(n).probe(ctx, "/readyz") })
	if err := r.toleratesStop(n, committed); err != nil {
		r.errorf("node %d is ready, but %v", n.index, err)
	}
}

// toleratesStop returns nil if every range keeps its quorum without any one node. The data replicas of the started node
// count only if they have what was committed before its start.
func (r *swarmRun) toleratesStop(started *Node, committed map[ids.RangeID]uint64) error {
	for _, d := range r.c.raft.ranges() {
		voters := r.c.votersOf(d)
		usable := slices.DeleteFunc(slices.Clone(voters), func(i int) bool {
			n := r.c.Node(i)
			return !n.Up() || n == started && d.ID != ids.PlacementRange && n.appliedIndex(d.ID) < committed[d.ID]
		})
		if len(usable)-1 <= len(voters)/2 {
			return fmt.Errorf("%v has only the usable voters %v", d, usable)
		}
	}
	return nil
}

func (k *raftChecker) committedIndexes() map[ids.RangeID]uint64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	indexes := map[ids.RangeID]uint64{}
	for id, g := range k.groups {
		indexes[id] = g.top.index
	}
	return indexes
}

// appliedIndex returns 0 if the node has no replica of the range.
func (n *Node) appliedIndex(id ids.RangeID) uint64 {
	for _, s := range n.Process().Statuses() {
		if s.Descriptor.ID == id {
			return s.Raft.Applied
		}
	}
	return 0
}
