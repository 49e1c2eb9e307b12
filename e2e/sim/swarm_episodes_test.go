package sim

// A run of TestSwarm is a few episodes. Each injects one style of faults, and ends them before it returns.

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

var swarmEpisodes = map[string]func(*swarmRun){
	"storm": (*swarmRun).storm, "outage": (*swarmRun).outage, "idle": (*swarmRun).idle, "reshape": (*swarmRun).reshape,
	"recovery": (*swarmRun).loseQuorumAndRecover, "upgrade": (*swarmRun).upgrade, "bounce": (*swarmRun).bounce,
	"absence": (*swarmRun).absence, "no-sequencer": (*swarmRun).loseSequencer, "stuck-leader": (*swarmRun).stallLeader,
	"slow-disk": (*swarmRun).slowDisk, "crashes": (*swarmRun).crashes, "on-demand": (*swarmRun).growOnDemand, "small-node": (*swarmRun).relieveSmallNode,
	"range-outages": (*swarmRun).rangeOutages, "comparisons": (*swarmRun).overtakeComparisons,
	"latent-corruption": (*swarmRun).corruptLatently, "tight-ranges": (*swarmRun).squeezeRanges, "calm": (*swarmRun).calm,
	"busy-sequencer": (*swarmRun).chaseSequencer, "recut": (*swarmRun).interruptRecut, "linked": (*swarmRun).gatherLinked,
}

// calm injects no faults. It gives a history to a run that is about its last steps.
func (*swarmRun) calm() { time.Sleep(time.Second) }

// storm injects short, overlapping faults, and changes the ranges and the membership meanwhile.
func (r *swarmRun) storm() {
	if r.on["lease-ranges"] {
		defer r.c.churnLeaseRanges()()
	}
	if r.on["membership"] {
		defer r.c.startOperator().finish()
	}
	if r.on["slow-coordinators"] {
		var steps atomic.Uint64
		defer r.atTxnSteps(func(string, ids.Attempt) {
			if rng := rand.New(rand.NewPCG(r.opt.Seed, steps.Add(1))); rng.IntN(25) == 0 {
				time.Sleep(oneOf(rng, 20*time.Millisecond, 300*time.Millisecond, 300*time.Millisecond, 3*time.Second))
			}
		})()
	}
	r.c.Nemesis(*durationFlag, r.faults)
}

func (r *swarmRun) sleepUpTo(most time.Duration) {
	time.Sleep(time.Duration(r.rng.Int64N(int64(most))))
}

// takeOut makes nodes unreachable in a random way, until the cluster is healed.
func (r *swarmRun) takeOut(nodes []int) {
	if r.rng.IntN(3) == 0 {
		r.c.Partition(nodes)
		return
	}
	fail := oneOf(r.rng, r.c.Kill, r.c.PowerOff, r.c.Suspend, r.c.Isolate)
	for _, i := range nodes {
		fail(i)
	}
}

// loseSequencer keeps the placement group without a leader, while all other ranges keep theirs.
func (r *swarmRun) loseSequencer() {
	for _, n := range r.c.all() {
		defer r.c.PartitionPlacement(n.index)()
	}
	time.Sleep(time.Second)
	defer r.pause()() // "all writes, linearizable reads and logins stop"
	// Even an unanswered renewal extends its lease. Without any, only the stopped timers keep the leases alive.
	if time.Sleep(2 * time.Second); r.opt.Seed%3 != 0 && r.c.raft.ranges()[0].Voters() > 1 {
		r.unrenewed.Store(true)
		defer r.unrenewed.Store(false)
	}
	time.Sleep((keptTTL + 3) * time.Second)
	r.sleepUpTo(keptTTL * time.Second)
}

// stallLeader blocks the leader of a hot key while its node stays up, and sends transactions that share batches.
func (r *swarmRun) stallLeader() {
	d := r.rangeAt(Key(25))
	if d == nil || r.c.Leader(d.ID) == 0 {
		return
	}
	defer r.c.stallApply(r.c.Leader(d.ID), d.ID, 0)()
	ctx, cancel := context.WithTimeout(r.ctx, 4*time.Second)
	defer cancel()
	r.sendAtOnce(ctx, r.anyNode(), 16, requestSource{r, r.rng}.simpleTxn)
}

// absence keeps a node away while others join, until all its replicas have been replaced.
// The clients pause only to save CPU time: outage checks their requests.
func (r *swarmRun) absence() {
	defer r.pause()()
	r.awaitSteps()
	r.expect(repairedWithin, "the replicas are in place", r.caughtUp)
	absent := r.anyNode()
	v := r.c.without(absent.id)
	if !v.serves(ids.UserSpace) || !v.serves(ids.LeaseSpan) {
		return // only a range with quorum can replace a replica
	}
	r.c.Kill(absent.index)
	defer r.c.Heal()
	for len(r.c.staying()) < nodesMost && !r.c.t.Failed() {
		r.c.Join()
	}
	r.expect(repairedWithin, "the absent node is replaced", func(context.Context) error {
		if d := r.findRange(func(d *ids.Descriptor) bool { return slices.Contains(replicaNodes(d), absent.id) }); d != nil && v.serves(d.Span) {
			return fmt.Errorf("it has a replica of %v", d)
		}
		return nil
	})
	r.sleepUpTo(10 * time.Second)
}

// caughtUp returns nil if each voter runs, so that any majority of them is a quorum.
// Until a voter has applied its promotion, its range may need the leader: see "Replica moves" in docs/internals/protocols.md.
func (r *swarmRun) caughtUp(context.Context) error {
	for _, d := range r.c.raft.ranges() {
		for _, i := range r.c.votersOf(d) {
			if n := r.c.Node(i); !n.Up() || !r.c.raft.holds(n.id, d) {
				return fmt.Errorf("node %d lacks %v", i, d)
			}
		}
	}
	return nil
}

// holds reports whether a node has applied the change that made a descriptor.
func (k *raftChecker) holds(n ids.NodeID, d *ids.Descriptor) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.groups[d.ID].held[n].generation >= d.Generation
}

// idle stops the clients, so that the ranges sleep, and then replaces replicas on a node that does not hear of it.
func (r *swarmRun) idle() {
	defer r.pause()()
	time.Sleep(4 * time.Second)
	victim, deaf := r.followerOf(Key(r.rng.IntN(Keys))), r.rng.IntN(3) > 0
	mute := func(id ids.RangeID) {
		for _, n := range r.c.all() {
			if deaf && n != victim {
				r.c.net.MuteRange(n.id, victim.id, id)
			}
		}
	}
	if r.c.Logf("node %d misses its removals", victim.index); !deaf {
		r.takeOut([]int{victim.index})
	}
	ranges, end := r.c.raft.ranges()[1:], time.Now().Add(4*time.Second)
	for _, i := range r.rng.Perm(len(ranges)) {
		d := ranges[i]
		if _, has := d.On(victim.id); !has || time.Now().After(end) || deaf && r.c.Leader(d.ID) == victim.index {
			continue
		}
		mute(d.ID)
		r.replace(d.ID, victim.id, victim.id)
		for range oneOf(r.rng, 0, 0, 1, 3) { // the replicas that the victim knows may be gone as well
			r.replace(d.ID, oneOf(r.rng, d.Replicas...).Node, victim.id)
		}
		r.sleepUpTo(time.Second)
	}
	mute(0)
	r.c.Heal()
	r.expect(servedWithin, "the removed replicas are deleted", r.noStrays)
}

// followerOf returns a node that follows the range of a key, or any node if there is none.
func (r *swarmRun) followerOf(key string) *Node {
	if d := r.rangeAt(key); d != nil {
		leader := r.c.Leader(d.ID)
		if nodes := slices.DeleteFunc(r.c.votersOf(d), func(i int) bool { return i == leader || r.c.Node(i).leaves() }); len(nodes) > 0 {
			return r.c.Node(oneOf(r.rng, nodes...))
		}
	}
	return r.anyNode()
}

// findRange returns the true descriptor of a range, or nil.
func (r *swarmRun) findRange(match func(*ids.Descriptor) bool) *ids.Descriptor {
	ranges := r.c.raft.ranges()
	if i := slices.IndexFunc(ranges, match); i >= 0 {
		return ranges[i]
	}
	return nil
}

func (r *swarmRun) rangeAt(key string) *ids.Descriptor {
	return r.findRange(func(d *ids.Descriptor) bool { return d.Span.Contains(ids.UserKey([]byte(key))) })
}

// replace tries for a while to move a replica to any node but those to avoid. Without a free node, it gives up, or only
// removes the replica if there are nodes to avoid.
func (r *swarmRun) replace(id ids.RangeID, from ids.NodeID, avoid ...ids.NodeID) {
	nodes := r.c.without(avoid...).nodes()
	for end := time.Now().Add(3 * time.Second); len(nodes) > 0 && time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		d := r.findRange(func(d *ids.Descriptor) bool { return d.ID == id })
		if d == nil || !slices.Contains(replicaNodes(d), from) {
			return
		}
		wanted := slices.DeleteFunc(replicaNodes(d), func(n ids.NodeID) bool { return n == from })
		switch free := r.c.without(append(replicaNodes(d), avoid...)...).nodes(); {
		case len(d.Replicas) > d.Voters():
			moveToward(oneOf(r.rng, nodes...), d, wanted)
		case len(free) > 0:
			moveToward(oneOf(r.rng, nodes...), d, append(wanted, oneOf(r.rng, free...).id))
		case len(avoid) > 0 && len(wanted) > 1:
			_ = carry(oneOf(r.rng, nodes...), d, balancer.Step{Kind: balancer.RemoveReplica, Remove: from})
		default:
			return
		}
	}
}

// reshape splits and merges at one key again and again, and moves the leader before and after. Nothing fails, but the
// previous leader is slow to reach the nodes without a replica, so they learn of the changes out of order.
func (r *swarmRun) reshape() {
	defer r.pause()()
	r.watchers.eager.Store(true)
	defer r.watchers.eager.Store(false)
	at := Keys/4 + r.rng.IntN(Keys/2)
	left, right := Key(at-1), Key(at)
	clients := newSideLoads(r.c)
	defer clients.stop()
	clients.every(time.Second, r.request)
	for end := time.Now().Add(*durationFlag); time.Now().Before(end); r.sleepUpTo(100 * time.Millisecond) {
		if !r.sameRange(left, right) {
			r.c.Align(r.anyNode().index, left)
		}
		d := r.rangeAt(right)
		if d == nil {
			continue
		}
		leader, delay := r.c.Node(max(r.c.Leader(d.ID), 1)), oneOf(r.rng, 300*time.Millisecond, 450*time.Millisecond)
		for _, n := range r.c.without(append(replicaNodes(d), leader.id)...).nodes() {
			r.c.SlowLink(leader.index, n.index, delay, 0)
		}
		if r.moveLeaderOf(left, leader.index); r.sameRange(left, right) {
			_ = r.c.Split(leader.index, right)
		} else {
			_ = r.c.Merge(leader.index, left)
		}
		key := oneOf(r.rng, right, right, right, left) // the log of the other side ends with the change
		pause := time.Duration(r.rng.Int64N(int64(delay / 2)))
		r.wg.Go(func() {
			for range 3 {
				time.Sleep(pause)
				r.send(r.ctx, leader, r.newPut(key, 0))
			}
		})
		time.Sleep(40*time.Millisecond + 8*r.opt.Delay)
		if d = r.rangeAt(right); d != nil {
			r.moveLeaderOf(right, r.c.Leader(d.ID))
		}
		time.Sleep(delay)
		r.c.Heal()
		r.sleepUpTo(delay)
		r.send(r.ctx, leader, r.newPut(Key(0), 0))
		time.Sleep(delay / 2)
	}
}

func (r *swarmRun) sameRange(a, b string) bool { return r.rangeAt(a) == r.rangeAt(b) }

// moveLeaderOf has a random voter, other than one node, lead the range of a key.
func (r *swarmRun) moveLeaderOf(key string, not int) {
	if d := r.rangeAt(key); d != nil && len(r.c.votersOf(d)) > 1 {
		to := oneOf(r.rng, slices.DeleteFunc(r.c.votersOf(d), func(i int) bool { return i == not })...)
		for try := 0; try < 20 && r.c.Leader(d.ID) != to; try++ {
			r.c.Transfer(d.ID, to)
			time.Sleep(20 * time.Millisecond)
		}
	}
}

// bounce restarts a node that has acknowledged a write before its replica got it. Serializable reads must include it.
func (r *swarmRun) bounce() {
	ctx, cancel := context.WithTimeout(r.ctx, servedWithin)
	defer cancel()
	key := Key(r.rng.IntN(Keys))
	n, d := r.followerOf(key), r.rangeAt(key)
	if d == nil || r.c.Leader(d.ID) == 0 || r.c.Leader(d.ID) == n.index {
		return
	}
	leader := r.c.Node(r.c.Leader(d.ID))
	r.c.net.MuteRange(leader.id, n.id, d.ID)
	time.AfterFunc(time.Second, func() { r.c.net.MuteRange(leader.id, n.id, 0) })
	defer time.Sleep(time.Second)
	put := r.send(ctx, n, r.newPut(key, 0))
	if r.rng.IntN(2) == 0 {
		r.c.PowerOff(n.index)
	}
	r.c.must(n.Stop())
	r.c.Restart(n.index)
	// The read may time out instead, if the node cannot prove that its replica is recent enough.
	if get := r.send(ctx, n, &pb.RangeRequest{Key: []byte(key), Serializable: true}); get.err == nil && get.revision < put.revision {
		r.errorf("node %d has acknowledged revision %d, and reads at %d after a restart", n.index, put.revision, get.revision)
	}
}
