package sim

import (
	"math"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A replica change, a split or an election lasts milliseconds, so faults at random times rarely hit one. With
// Targeted, the nemesis waits for such a moment and strikes some replicas of that range in three random steps:
//
//	lag      they fall behind, for about as long as the change takes
//	failure  they crash, or are cut off
//	return   they come back, often together behind a partition
//
// The victims usually share their faults, as machines in one rack do.

// strikeOdds is the probability of a strike at each kind of moment. Elections are frequent, because faults cause
// them.
var strikeOdds = map[momentKind]float64{
	afterConfChange: 0.75, afterReshape: 0.4, afterNewLearner: 0.1, afterElection: 0.04,
}

// fault begins a fault of a node, and returns the function that ends it.
type fault struct {
	kind  Faults // 0: always allowed
	begin func(i int) (undo func())
}

func noFault(int) func() { return func() {} }

func (n *nemesis) strike(m moment) {
	if n.rng.IntN(2) == 0 {
		n.undoAll() // so that earlier faults do not leave too few nodes to choose from
	}
	victims := n.victimsAt(m)
	if len(victims) == 0 {
		return
	}
	n.c.Logf("strike %v after the %s of %v on node %d", victims, m.kind, m.desc, m.node)
	stall := func(i int) func() { return n.c.stallApply(i, m.desc.ID, m.index) }
	mute := func(i int) func() { return n.muteRange(m.desc.ID, m.node, i) }
	crash := func(i int) func() { return n.crashAtPoint(i, m.desc.ID) }
	catchUp := n.inflict(victims, []fault{
		{0, noFault}, {SlowApply, stall}, {SlowApply, stall}, {SlowApply, n.slowApply}, {Partial, n.slowNode}, {SlowLinks, mute},
	})
	time.Sleep(n.rounds())
	bringBack := n.inflict(victims, []fault{
		{0, noFault}, {Kills, n.kill}, {Kills, n.kill}, {PowerLoss, n.powerOff}, {PowerLoss, n.powerOff},
		{CrashPoints, crash}, {CrashPoints, crash}, {Cuts, n.isolate}, {Suspends, n.suspend},
	})
	time.Sleep(n.rounds())
	catchUp()
	time.Sleep(n.between(10*time.Millisecond, time.Second))
	if n.faults&Partitions != 0 && n.rng.IntN(3) > 0 {
		n.hold(n.between(time.Second, 4*time.Second), n.separate(victims), victims...)
	}
	bringBack()
}

// provoke begins a range change, so that there are enough moments to strike at.
func (n *nemesis) provoke() {
	switch k := n.rng.IntN(6); {
	case k < 2 && n.faults&Moves != 0:
		n.move()
	case k == 2 && n.faults&Merges != 0:
		n.merge()
	}
}

// victimsAt selects up to three nodes with replicas of the range, usually followers.
func (n *nemesis) victimsAt(m moment) (victims []int) {
	spare := n.rng.IntN(4) > 0
	for _, node := range n.healthy() {
		if _, has := m.desc.On(n.c.Node(node).id); has && (node != m.node || !spare) {
			victims = append(victims, node)
		}
	}
	n.rng.Shuffle(len(victims), func(i, j int) { victims[i], victims[j] = victims[j], victims[i] })
	return victims[:min(len(victims), n.room(), []int{1, 2, 2, 2, 3}[n.rng.IntN(5)])]
}

// inflict begins one of the enabled faults on each victim, and returns a function that ends them all.
func (n *nemesis) inflict(victims []int, faults []fault) (undo func()) {
	faults = slices.DeleteFunc(faults, func(f fault) bool { return n.faults&f.kind != f.kind })
	var undos []func()
	f := faults[n.rng.IntN(len(faults))]
	for _, i := range victims {
		undos = append(undos, f.begin(i))
		if n.rng.IntN(4) == 0 {
			f = faults[n.rng.IntN(len(faults))]
		}
	}
	return func() {
		for _, undo := range undos {
			undo()
		}
	}
}

// rounds returns the time of between half a round of replication and fifty, with a log-uniform distribution.
func (n *nemesis) rounds() time.Duration {
	o := n.c.opt
	round := 2*o.Delay + o.Jitter + max(o.Sync, 0)
	return min(time.Duration(float64(round)/2*math.Pow(100, n.rng.Float64())), 2*time.Second)
}

// muteRange drops the Raft messages of one range in one direction.
func (n *nemesis) muteRange(r ids.RangeID, from, to int) func() {
	n.c.Logf("mute range %d: %d -> %d", r, from, to)
	a, b := n.c.Node(from).id, n.c.Node(to).id
	n.c.net.MuteRange(a, b, r)
	return func() {
		n.c.Logf("unmute range %d: %d -> %d", r, from, to)
		n.c.net.MuteRange(a, b, 0)
	}
}

// crashAtPoint kills a node or cuts its power at a random point, if it gets there.
func (n *nemesis) crashAtPoint(i int, r ids.RangeID) func() {
	crash := []func(int){n.c.Kill, n.c.PowerOff}[n.rng.IntN(2)]
	disarm := n.c.crashAt(i, crashPoints[n.rng.IntN(len(crashPoints))], r, crash)
	return func() {
		if disarm(); !n.c.Node(i).Up() {
			n.c.Restart(i)
		}
	}
}

func (n *nemesis) slowApply(i int) func() {
	n.c.slowApply(i, n.between(time.Millisecond, 200*time.Millisecond))
	return func() { n.c.slowApply(i, 0) }
}
