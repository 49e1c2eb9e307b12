package sim

import (
	"context"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/sys/fsync"
	"github.com/pontoon-kv/pontoon/storage/storagetest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// blobFooterBytes is the end of a blob file, in which corruption stops the node.
const blobFooterBytes = 38

// flipBits corrupts any byte of a file with replicated data, and injects other faults during the repair. A run has so
// few keys that one block holds most of a node's replicas.
func (r *swarmRun) flipBits() {
	n := r.nodeWithTables()
	offset := -1
	path := n.flipBit(func(content []byte) int {
		if len(content) > blobFooterBytes && r.rng.IntN(3) > 0 {
			offset = r.rng.IntN(len(content) - blobFooterBytes)
		}
		return offset
	})
	r.c.Heal()
	defer r.repairInStorm()()
	r.restoreBit(n, path, offset)
}

// restoreBit undoes a flip, unless the repair has removed the file. Later episodes may leave the node with the last
// replica, so a bit that nobody has read must not stay.
func (r *swarmRun) restoreBit(n *Node, path string, offset int) {
	r.c.Kill(n.index)
	if _, err := n.disk().Stat(path); path != "" && err == nil {
		r.c.must(storagetest.Flip(n.disk(), path, offset))
		// If a power failure lost the table's checksum, the next start has recorded that of the flipped content.
		r.c.must(n.disk().Remove(n.dataDir() + "000000.sums"))
		r.c.must(fsync.Dir(n.disk(), n.dataDir()))
	}
	r.c.Heal()
}

// nodeWithTables returns a node that has flushed its data, and may be down.
func (r *swarmRun) nodeWithTables() *Node {
	r.sleepUpTo(2 * time.Second)
	n := r.anyNode()
	r.flushTables(n)
	if r.rng.IntN(2) == 0 {
		r.c.Kill(n.index)
	}
	synctest.Wait() // no file is being deleted
	return n
}

// flushTables has a node write its data to new tables, which are not in its block cache. Its first blob file fails.
func (r *swarmRun) flushTables(n *Node) {
	n.failNextBlobFile(blobFault(r.opt.Seed % uint64(blobFaultKinds)))
	r.expect(repairedWithin, "the node has tables, and can repair them", func(ctx context.Context) error {
		_, err := n.disk().Stat(n.dataDir() + "DAMAGE")
		if err == nil {
			_, err = call(auth.AsNode(ctx), n, func(ctx context.Context, p *node.Node) (*pb.DefragmentResponse, error) {
				return p.Maintenance().Defragment(ctx, &pb.DefragmentRequest{})
			})
		}
		return err
	})
}

// repairInStorm injects other faults, and then waits until all replicas are intact. It leaves the load paused.
func (r *swarmRun) repairInStorm() (resume func()) {
	r.c.Nemesis(4*time.Second, r.faults&^Stops) // an apply that meets the block stops a replica too
	r.c.AwaitReady(ProgressWithin)
	resume = r.pause() // under load, small ranges change faster than they are compared, and some step is always running
	r.awaitRepair()
	return resume
}

// awaitRepair reads all replicas, and waits until they are intact. The load must be paused.
func (r *swarmRun) awaitRepair() {
	r.c.compareReplicas(r.anyNode().index)
	r.awaitSteps()
	r.expect(repairedWithin, "the replicas are in place", r.caughtUp)
}
