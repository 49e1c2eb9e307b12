package sim

// This file has the mishaps in which a member starts on an image of its disk, or at another address.

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const (
	// rememberedWithin is the time in which reachable peers learn of a node's writes, and store that.
	rememberedWithin = 700 * time.Millisecond
	// gentleFaults leave all nodes reachable.
	gentleFaults = Transfers | Splits | Merges | Moves | SlowApply
)

func withAddresses(s *swarm) { s.opt.Addresses = true }

// awaitDiskChecks waits until new nodes have learned that the identity check is enabled, and have stored their peers.
func (c *Cluster) awaitDiskChecks() {
	c.AwaitReady(ProgressWithin)
	time.Sleep(2 * time.Second)
}

// shortStorm injects those of the run's faults that are allowed.
func (r *swarmRun) shortStorm(allowed Faults) { r.c.Nemesis(*durationFlag/5, r.faults&allowed) }

// someNodes returns one, several or all members, in random order.
func (r *swarmRun) someNodes() []*Node {
	nodes := r.c.staying()
	r.rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	return nodes[:oneOf(r.rng, 1, 1+r.rng.IntN(len(nodes)), len(nodes))]
}

// imageDuring takes an image of a node's disk while faults are injected.
func (r *swarmRun) imageDuring(n *Node, d time.Duration, allowed Faults) *vfs.MemFS {
	image, unsynced := make(chan *vfs.MemFS, 1), oneOf(r.rng, 0, 50, 100, 100)
	time.AfterFunc(time.Duration(r.rng.Int64N(int64(d))), func() {
		r.c.Logf("take an image of node %d, with %d%% of its unsynced data", n.index, unsynced)
		image <- n.image(unsynced)
	})
	r.c.Nemesis(d, r.faults&allowed)
	return <-image
}

// isIdle reports whether the workload may cause no write on a node.
func (r *swarmRun) isIdle(n *Node) bool {
	return !slices.ContainsFunc(r.keysByRange(), func(keys []string) bool {
		d := r.rangeAt(keys[0])
		return d != nil && slices.Contains(r.c.votersOf(d), n.index)
	})
}

// outdateImages returns once all members know that a node has gone beyond the images of its disk. Only then is a
// rollback certain to be noticed.
func (r *swarmRun) outdateImages(n *Node) {
	r.checkServed(r.c.without())
	if r.isIdle(n) {
		r.c.Kill(n.index)
		r.c.Restart(n.index)
		r.c.AwaitReady(servedWithin)
	}
	r.expect(repairedWithin, "the replicas are in place", r.caughtUp)
	time.Sleep(rememberedWithin)
}

// forgetfulFaults returns the faults after which a member may have forgotten what it knows of its peers now: that
// survives a power failure only after a sync.
func (r *swarmRun) forgetfulFaults() Faults {
	if r.checkServed(r.c.without()); slices.ContainsFunc(r.c.staying(), r.isIdle) {
		return PowerLoss | CrashPoints
	}
	time.Sleep(rememberedWithin) // for the followers
	return 0
}

// expectRefused starts copies during a storm. Each must exit without a Raft message. Some clients use the copies, and
// the ledger checks what they are told.
func (r *swarmRun) expectRefused(copies []*Node, allowed Faults) {
	clients := newSideLoads(r.c)
	defer clients.stop()
	var starts sync.WaitGroup
	for _, n := range copies {
		delay := time.Duration(r.rng.Int64N(int64(oneOf(r.rng, time.Millisecond, *durationFlag/5))))
		starts.Go(func() {
			time.Sleep(delay)
			r.c.Logf("start the copy %d", n.index)
			n.Restart()
		})
		clients.every(r.think, func(ctx context.Context, _ *Node, rng *rand.Rand) { r.request(ctx, n, rng) })
	}
	r.shortStorm(allowed)
	starts.Wait()
	for _, n := range copies {
		r.expect(servedWithin, "a copy is refused", func(context.Context) error {
			if n.Up() { // Node.watch checks why it exits
				return fmt.Errorf("node %d is running", n.index)
			}
			return nil
		})
		if n.sentRaft.Load() {
			r.errorf("the copy %d has sent Raft messages", n.index)
		}
	}
}

// rollBack restores an older image of one member's disk, starts it once or twice, and then replaces the member.
func (r *swarmRun) rollBack() {
	r.c.awaitDiskChecks()
	n := r.anyNode()
	image := r.imageDuring(n, *durationFlag/5, r.faults)
	r.outdateImages(n)
	// With a member lost, a change of replicas or a stopped one could cost a range its quorum.
	allowed := ^(r.forgetfulFaults() | Moves | Merges | Stops)
	r.expect(repairedWithin, "every range can lose a node", func(ctx context.Context) error {
		if v := r.c.without(n.id); !v.serves(ids.UserSpace) || !v.serves(ids.LeaseSpan) {
			return fmt.Errorf("one of %v needs node %d", v.initial, n.index)
		}
		return r.caughtUp(ctx)
	})
	r.c.lose(n.index)
	n.destroyed.Store(true)
	restored := r.c.newCopy(n, image, n.site())
	for range 1 + r.rng.IntN(2) {
		r.expectRefused([]*Node{restored}, allowed)
	}
	r.checkServed(r.c.without(n.id))
	r.c.Join()
	r.expect(repairedWithin, "the member is removed", func(context.Context) error {
		return r.c.trySetState(r.anyNode().index, n.index, pontoonpb.NodeState_NODE_GONE)
	})
	r.expect(repairedWithin, "its replicas are replaced", r.caughtUp)
}

// clone starts copies of running members, as in a restore drill. They advertise their own addresses, or the originals'.
func (r *swarmRun) clone() {
	r.c.awaitDiskChecks()
	r.shortStorm(r.faults)
	r.checkServed(r.c.without())
	meanwhile := gentleFaults
	if r.rng.IntN(2) == 0 { // without writes, a copy is as recent as its original
		r.pause()
		r.awaitSteps()
		meanwhile = 0
	}
	time.Sleep(2 * time.Second) // until all connections are back, and the last transactions are cleaned up
	var copies []*Node
	drill, sameFlags := r.c.newSite(), r.rng.IntN(2) == 0
	drill.together = r.rng.IntN(2) == 0
	for _, n := range r.someNodes() {
		at := drill
		if sameFlags {
			at = n.site()
			at.actual = drill.actual
		}
		copies = append(copies, r.c.newCopy(n, n.image(oneOf(r.rng, 0, 100)), at))
	}
	// A current copy may take the place of an unreachable original. One that has been refused may not.
	r.expectRefused(copies, meanwhile)
	r.paused.Store(false)
	r.expectRefused(copies, ^r.forgetfulFaults())
	r.expect(servedWithin, "the members have kept their addresses", r.addressesListed)
}

// changeAddresses restarts members at new addresses: one at a time, or all at once.
func (r *swarmRun) changeAddresses() {
	r.c.awaitDiskChecks()
	r.shortStorm(r.faults)
	if r.rng.IntN(3) == 0 {
		r.moveCluster()
		return
	}
	for range 1 + r.rng.IntN(2) {
		n, to := r.anyNode(), r.c.newSite()
		switch r.rng.IntN(4) {
		case 0:
			to.movedFrom = n.site().url(n.index)
		case 1:
			r.expect(servedWithin, "member update", func(ctx context.Context) error {
				update := &pb.MemberUpdateRequest{ID: uint64(n.id), PeerURLs: []string{to.url(n.index)}}
				return errorOf(pb.NewClusterClient(r.at(r.anyNode())).MemberUpdate(ctx, update))
			})
		}
		r.shutDown(n)
		n.moveTo(to)
		r.sleepUpTo(oneOf(r.rng, time.Millisecond, 2*time.Second))
		r.c.Restart(n.index)
		r.finishMove()
	}
}

// changeSpellings restarts members together, with other names for the same sockets, or with wrong ones. That needs no operator.
func (r *swarmRun) changeSpellings() {
	r.c.awaitDiskChecks()
	r.shortStorm(r.faults)
	nodes := r.someNodes()
	for _, n := range nodes {
		r.shutDown(n)
		if r.rng.IntN(4) == 0 { // it must keep its address
			mistype(n, unknownHost)
		} else {
			respell(n)
		}
	}
	for _, n := range nodes {
		r.c.Restart(n.index)
		r.sleepUpTo(300 * time.Millisecond)
	}
	r.finishMove()
}

// moveCluster moves all members. They cannot tell that from a drill, so they must wait for the operator.
func (r *swarmRun) moveCluster() {
	r.expect(repairedWithin, "no range needs a node that is leaving", r.converged)
	nodes, to, from := r.c.staying(), r.c.newSite(), map[*Node]string{}
	to.together = true
	for _, n := range r.c.all() {
		from[n] = n.site().url(n.index)
		r.shutDown(n)
		n.moveTo(to)
	}
	if r.rng.IntN(2) == 0 {
		r.c.Heal()
		time.Sleep(4 * time.Second)
		if r.c.Leader(r.c.raft.ranges()[1].ID) != 0 {
			r.errorf("the nodes have admitted one another's new addresses")
		}
	}
	for _, n := range nodes {
		r.shutDown(n)
		to.movedFrom = from[n]
		n.moveTo(to)
		r.c.Restart(n.index)
		r.sleepUpTo(300 * time.Millisecond)
	}
	r.finishMove()
}

// finishMove injects faults while nodes start at their new addresses.
func (r *swarmRun) finishMove() {
	r.shortStorm(r.faults)
	r.expect(servedWithin, "the members have their new addresses", r.addressesListed)
}

// shutDown ends a node's process in a random way.
func (r *swarmRun) shutDown(n *Node) {
	oneOf(r.rng, r.c.Kill, r.c.PowerOff, func(int) { r.c.must(n.Stop()) })(n.index)
}

// addressesListed returns nil if the member list has the address that each member advertises.
func (r *swarmRun) addressesListed(ctx context.Context) error {
	list, err := pb.NewClusterClient(r.at(r.anyNode())).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
	for _, n := range r.c.staying() {
		want := []string{n.site().url(n.index)}
		for _, m := range list.GetMembers() {
			if m.ID == uint64(n.id) && !slices.Equal(m.PeerURLs, want) {
				return fmt.Errorf("node %d is listed at %v, but advertises %v", n.index, m.PeerURLs, want)
			}
		}
	}
	return err
}
