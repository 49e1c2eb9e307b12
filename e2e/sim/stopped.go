package sim

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/rafttrace"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// With Stops, one replica fails as a corrupt one does, while its node keeps running. Its data stays intact: a replica
// with a reverted disk could vote twice or forget an acknowledgement, and no safety check would hold.

// replacedWithin limits the repair of a stopped replica, once all other faults have ended.
// It is below the default of --repair-after, which a stopped replica must not wait for.
const replacedWithin = time.Minute

// replicaStop is a replica that stops at the end of its next turn.
type replicaStop struct {
	replicaKey
	node    *Node
	process *process
}

// stopIfDue panics as the Raft library does when it finds a corrupt log.
func (n *Node) stopIfDue(e rafttrace.Event) {
	s := n.points.stop.Load()
	if s != nil && s.replicaKey == (replicaKey{e.Range.ID, e.Replica}) && s.process == n.process() && n.points.stop.CompareAndSwap(s, nil) {
		panic("sim: injected corruption")
	}
}

func (n *nemesis) stopReplica() {
	ranges := n.c.raft.ranges()
	if s := n.stopped; s != nil && s.node.process() == s.process || len(ranges) == 0 {
		return
	}
	d := ranges[n.rng.IntN(len(ranges))]
	replica := d.Replicas[n.rng.IntN(len(d.Replicas))]
	for _, node := range n.c.staying() {
		p := node.process()
		if p == nil || node.id != replica.Node {
			continue
		}
		n.c.Logf("the replica of %v on node %d will stop", d, node.index)
		n.stopped = &replicaStop{replicaKey{d.ID, replica.Replica}, node, p}
		node.points.stop.Store(n.stopped)
	}
}

// awaitReplacement expects the cluster to remove the stopped replica by itself. If its range may lack quorum without
// it, its node restarts instead.
func (n *nemesis) awaitReplacement() {
	if n.faults&Stops == 0 {
		return
	}
	n.stopReplica() // a restart has usually revived the last one
	time.Sleep(time.Second)
	s := n.stopped
	if s == nil || s.node.points.stop.CompareAndSwap(s, nil) {
		return
	}
	for began := time.Now(); s.node.process() == s.process; time.Sleep(100 * time.Millisecond) {
		ranges := n.c.raft.ranges()
		i := slices.IndexFunc(ranges, func(d *ids.Descriptor) bool { _, has := d.NodeOf(s.id); return has && d.ID == s.r })
		switch {
		case i < 0:
			return
		case ranges[i].Voters() < 3 || len(n.c.staying()) < n.c.Size() && time.Since(began) > ProgressWithin:
			// Only a range with quorum can replace a replica, and a node that has left may have been another voter.
			n.kill(s.node.index)()
		case time.Since(began) > replacedWithin:
			n.c.t.Errorf("seed %d: %v still has the stopped replica on node %d after %v", n.c.opt.Seed, ranges[i], s.node.index, replacedWithin)
			return
		}
	}
}
