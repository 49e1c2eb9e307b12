package sim

// This file has the faults of TestSwarm that separate ranges with the same voters. A failure of nodes cannot do that, so
// it would hide a transaction that depends on such a range without having a key in it.

import (
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	ringSize   = 4
	ringPrefix = "n"
	// ringDelay is short, because a distant coordinator runs many small batches, which rarely mix applications.
	ringDelay = 100 * time.Microsecond
)

// ringKey returns the first key of a range of the ring, or with half 1, its middle.
func ringKey(i, half int) string { return fmt.Sprint(ringPrefix, 2*i+half) }

// newRing returns applications that each share one range with the next one, so that their transactions form batches
// without a common range. The ranges are split from one, and have the same voters until they are rebalanced.
func (r *swarmRun) newRing() (apps []*application) {
	r.splitAt(ringKey(ringSize, 0))
	for i := range ringSize {
		r.splitAt(ringKey(i, 0))
		a := &application{run: r, acked: map[string]int64{}, padding: oneOf(r.rng, 0, 20, 20, 1100)}
		for _, key := range []string{ringKey(i, 1), ringKey((i+1)%ringSize, 0)} {
			a.prefixes = append(a.prefixes, fmt.Sprintf("%s/%d/", key, r.w.values.Add(1)))
		}
		apps = append(apps, a)
	}
	r.expect(repairedWithin, "the replicas are in place", r.caughtUp)
	return apps
}

// interruptBatch puts applications under load, and calls fail while one attempt waits at a point. With crash, its
// coordinator then loses its state, so that only the anchor knows the outcome.
func (r *swarmRun) interruptBatch(loads *sideLoads, apps []*application, point string, crash bool, fail func()) {
	var stop func()
	coordinator, release := r.holdAttempt(point, 3+r.rng.IntN(3), func() { _, stop = contend(loads, apps, r.rng, r.anyNode()) })
	stop()
	fail()
	if !crash || coordinator == nil || coordinator.leaves() {
		release()
		return
	}
	// The next step may reach nobody, or some of the clients and participants.
	delay := oneOf(r.rng, 0, time.Duration(r.rng.Int64N(int64(2*r.opt.Sync+4*ringDelay))))
	time.AfterFunc(time.Microsecond, release)
	time.Sleep(delay)
	r.c.Kill(coordinator.index)
	r.c.Restart(coordinator.index)
}

// failRange takes the quorum of one range while its nodes keep running. If its replicas stop, heal restarts their nodes.
func (r *swarmRun) failRange(d *ids.Descriptor, stop bool) (heal func()) {
	voters := r.c.votersOf(d)
	if !stop {
		return r.muteRange(d.ID, voters...)
	}
	r.c.Logf("the replicas of %v will stop", d)
	for _, i := range voters {
		n := r.c.Node(i)
		replica, _ := d.On(n.id)
		n.points.stop.Store(&replicaStop{replicaKey{d.ID, replica.Replica}, n, n.process()})
	}
	return func() {
		for _, i := range voters {
			if n := r.c.Node(i); n.points.stop.Swap(nil) == nil && n.Up() {
				r.c.Kill(i)
				r.c.Restart(i)
			}
		}
	}
}

// ringRange returns the range of a key. The Raft checker lacks it for a moment during a split.
func (r *swarmRun) ringRange(key string) (d *ids.Descriptor) {
	r.c.Eventually(servedWithin, key+" has a range", func() error {
		if d = r.rangeAt(key); d == nil {
			return fmt.Errorf("the ranges are %v", r.c.raft.ranges())
		}
		return nil
	})
	return d
}

// uses reports whether the application has keys in a span.
func (a *application) uses(span ids.Span) bool {
	return slices.ContainsFunc(a.prefixes, func(prefix string) bool { return span.Overlaps(addressed(prefixSpan(prefix))) })
}

// rangeOutages fails one range at a time in the middle of a batch. Applications without keys in it must be served
// meanwhile, and none may lose a write. The other clients pause to save CPU time.
func (r *swarmRun) rangeOutages() {
	defer r.pause()()
	r.awaitSteps()
	r.c.slowAllLinks(ringDelay)
	defer r.c.Heal()
	loads, apps, restarts := newSideLoads(r.c), r.newRing(), r.rng.IntN(2) == 0
	defer loads.stop()
	for _, a := range apps {
		if !restarts {
			a.watch(loads, r.anyNode(), oneOf(r.rng, a.prefixes...))
		}
	}
	for _, i := range r.rng.Perm(ringSize) {
		var heal func()
		d := r.ringRange(ringKey(i, 0))
		point := oneOf(r.rng, "prepared-some", "before-commit", "before-commit", "committed")
		r.interruptBatch(loads, apps, point, restarts && r.rng.IntN(2) == 0, func() { heal = r.failRange(d, restarts && r.rng.IntN(2) == 0) })
		for _, a := range apps {
			if !a.uses(d.Span) {
				a.checkServed([]*Node{r.anyNode()})
			}
		}
		heal()
		for _, a := range apps {
			a.checkServed([]*Node{r.anyNode()})
		}
		if r.c.t.Failed() {
			return
		}
	}
}

// loseNeighbor fails one range before it learns the outcome of a batch. Meanwhile another range, or half of it, moves to
// a single node, which is destroyed. It follows the check of the history, which it would break.
func (r *swarmRun) loseNeighbor() {
	loads, apps := newSideLoads(r.c), r.newRing()
	defer loads.stop()
	r.c.slowAllLinks(ringDelay)
	order := r.rng.Perm(ringSize)
	late, moved := r.ringRange(ringKey(order[0], 0)), ringKey(order[1], r.rng.IntN(2))
	doomed := r.c.Node(oneOf(r.rng, r.c.votersOf(r.ringRange(moved))...))
	if doomed.leaves() || !r.c.without(doomed.id).hasSequencer() {
		return
	}
	var heal func()
	users := func(a *application) bool { return a.uses(r.ringRange(moved).Span) }
	active := apps
	if r.rng.IntN(3) == 0 { // their batches have a common range
		active = slices.DeleteFunc(slices.Clone(apps), func(a *application) bool { return !users(a) })
	}
	point := oneOf(r.rng, "before-commit", "committed", "committed")
	r.interruptBatch(loads, active, point, true, func() { heal = r.failRange(late, r.rng.IntN(3) > 0) })
	time.Sleep(3 * time.Second)
	if len(active) < len(apps) || r.rng.IntN(3) == 0 {
		_ = r.c.Split(r.anyNode().index, ringKey(order[1], 1)) // an unresolved batch may prevent it
	}
	r.confine(moved, doomed)
	v := r.c.without(doomed.id)
	if !v.hasSequencer() {
		heal()
		return
	}
	r.c.Logf("node %d fails, and with it the ranges %v", doomed.index, v.lost())
	r.c.lose(doomed.index)
	heal()
	time.Sleep(noticed)
	apps = slices.DeleteFunc(apps, func(a *application) bool { return !a.spared(v) })
	checkSpared(v, slices.Clone(apps), loads)
	r.forceRecovery()
	checkSpared(r.c.without(), apps, loads)
}

// confine tries for a while to remove all replicas of a key's range, except the one on a node.
func (r *swarmRun) confine(key string, to *Node) {
	for end := time.Now().Add(3 * time.Second); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		d := r.ringRange(key)
		others := slices.DeleteFunc(replicaNodes(d), func(id ids.NodeID) bool { return id == to.id })
		if len(others) == 0 || len(others) == len(d.Replicas) {
			return
		}
		if r.c.Transfer(d.ID, to.index); r.c.Leader(d.ID) == to.index {
			_ = carry(to, d, balancer.Step{Kind: balancer.RemoveReplica, Remove: others[0]})
		}
	}
}
