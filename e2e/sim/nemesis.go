package sim

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

// Faults is a set of kinds of faults.
type Faults uint

// The kinds of faults.
const (
	Kills       Faults = 1 << iota // processes killed and restarted
	PowerLoss                      // machines that lose power, sometimes all at once
	Restarts                       // clean restarts
	Cuts                           // nodes or directions cut off
	Suspends                       // machines that sleep
	SlowLinks                      // slow directions and lost Raft messages
	Transfers                      // transfers of leadership
	Splits                         // splits of ranges
	Moves                          // replicas added, replaced and removed
	Merges                         // merges of neighbours
	Partial                        // one direction of one link cut; nodes with a slow CPU, disk or network
	Partitions                     // groups of nodes cut off from each other
	Depose                         // the sequencer cut off from the placement group alone, so that its node keeps leading ranges
	SlowApply                      // replicas that are slow to apply committed entries
	CrashPoints                    // crashes at the points of package rafttrace
	Majority                       // sometimes half of the nodes or more are faulty at once
	Targeted                       // faults right after replica changes, splits, merges and elections; needs Options.CheckRaft
	Stops                          // a replica that stops as if it were corrupt; needs Options.CheckRaft
	slowVolumes                    // slow reads and syncs; needs Options.volume

	AllFaults = Kills | PowerLoss | Restarts | Cuts | Suspends | SlowLinks | Transfers
)

// harm is a fault and the function that ends it.
type harm struct {
	until time.Time
	nodes []int // those that are faulty meanwhile
	undo  func()
}

// nemesis injects random faults. Without Majority, only a minority of the nodes is faulty at the same time (one,
// in a cluster of one or two), except after a power failure of all.
type nemesis struct {
	c       *Cluster
	rng     *rand.Rand
	faults  Faults
	active  []harm
	stopped *replicaStop // at most one
	// changes waits for the range changes in flight.
	changes sync.WaitGroup
}

// Nemesis injects faults of the given kinds for a while, and then ends them all. When it returns, no range change
// is in flight, except changes by placement.
func (c *Cluster) Nemesis(d time.Duration, faults Faults) {
	n := &nemesis{c: c, rng: rand.New(rand.NewPCG(c.opt.Seed, 2+c.nemeses.Add(1)<<32)), faults: faults}
	for end := time.Now().Add(d); time.Now().Before(end); {
		n.act()
		n.pause(n.between(50*time.Millisecond, 1500*time.Millisecond))
	}
	n.undoAll()
	c.Heal()
	n.changes.Wait()
	n.awaitReplacement()
}

// pause waits, ends the faults that are due, and strikes at vulnerable moments.
func (n *nemesis) pause(d time.Duration) {
	var moments chan moment
	if n.faults&Targeted != 0 {
		moments = n.c.moments
		n.provoke()
	}
	for end := time.Now().Add(d); time.Now().Before(end); {
		n.undoDue()
		select {
		case <-time.After(20 * time.Millisecond):
		case m := <-moments:
			if n.rng.Float64() < strikeOdds[m.kind] {
				n.strike(m)
			}
		}
	}
}

func (n *nemesis) between(low, high time.Duration) time.Duration {
	return low + time.Duration(n.rng.Int64N(int64(high-low)))
}

// hold records a fault that has begun, and ends it after d.
func (n *nemesis) hold(d time.Duration, undo func(), nodes ...int) {
	n.active = append(n.active, harm{time.Now().Add(d), nodes, undo})
}

func (n *nemesis) undoDue() {
	keep := n.active[:0]
	for _, h := range n.active {
		if time.Now().Before(h.until) {
			keep = append(keep, h)
		} else {
			h.undo()
		}
	}
	clear(n.active[len(keep):])
	n.active = keep
}

// healthy returns the members without a fault.
func (n *nemesis) healthy() (nodes []int) {
	for _, m := range n.c.staying() {
		if !slices.ContainsFunc(n.active, func(h harm) bool { return slices.Contains(h.nodes, m.index) }) {
			nodes = append(nodes, m.index)
		}
	}
	return nodes
}

// room returns how many more nodes may become faulty.
func (n *nemesis) room() int {
	healthy := len(n.healthy())
	if n.faults&Majority != 0 && n.rng.IntN(2) == 0 {
		return healthy
	}
	faulty := 0
	for _, h := range n.active {
		faulty += len(h.nodes)
	}
	return min(healthy, max(0, max(1, (len(n.c.staying())-1)/2)-faulty))
}

// victim selects a node without a fault, every other time the sequencer's. It returns 0 if too many nodes
// have faults.
func (n *nemesis) victim() int {
	healthy := n.healthy()
	if n.room() == 0 || len(healthy) == 0 { // a node may begin to leave between the two calls
		return 0
	}
	if s := n.c.Sequencer(); slices.Contains(healthy, s) && n.rng.IntN(2) == 0 {
		return s
	}
	return healthy[n.rng.IntN(len(healthy))]
}

// act begins one fault or range change. A kind that is listed several times is that much more likely.
func (n *nemesis) act() {
	type action struct {
		kind Faults
		do   func()
	}
	onNode := func(begin func(i int) func()) func() {
		return func() {
			if i := n.victim(); i != 0 {
				undo := begin(i)
				n.hold(n.duration(), undo, i)
			}
		}
	}
	crash := func(i int) func() { return n.crashAtPoint(i, 0) }
	actions := slices.DeleteFunc([]action{
		{Kills, onNode(n.kill)}, {Kills, onNode(n.kill)}, {PowerLoss, onNode(n.powerOff)}, {PowerLoss, n.blackout},
		{Restarts, onNode(n.restart)}, {Suspends, onNode(n.suspend)}, {CrashPoints, onNode(crash)},
		{Cuts, onNode(n.isolate)}, {Cuts, onNode(n.isolate)}, {Cuts, onNode(n.cutOneWay)}, {Cuts, onNode(n.cutPair)},
		{Partial, onNode(n.cutDirection)}, {Partial, onNode(n.slowNode)}, {SlowApply, onNode(n.slowApply)},
		{Partitions, n.partition}, {Depose, n.cutSequencer}, {Depose, n.moveSequencer},
		{SlowLinks, n.slowLink}, {SlowLinks, n.drop}, {Transfers, n.transfer}, {Transfers, n.transfer},
		{Splits, n.split}, {Splits, n.split}, {Splits, n.split}, {Moves, n.move}, {Moves, n.move}, {Moves, n.move},
		{Merges, n.merge}, {Merges, n.merge}, {Merges, n.merge}, {Stops, n.stopReplica}, {Stops, n.stopReplica},
		{slowVolumes, onNode(n.slowVolume)}, {slowVolumes, onNode(n.slowVolume)}, {slowVolumes, onNode(n.slowVolume)},
	}, func(a action) bool { return n.faults&a.kind == 0 })
	if len(actions) > 0 {
		actions[n.rng.IntN(len(actions))].do()
	}
}

// partition separates a random group of nodes from the others.
func (n *nemesis) partition() {
	group, room := n.healthy(), n.room()
	if room = min(room, len(group)); room == 0 {
		return
	}
	n.rng.Shuffle(len(group), func(i, j int) { group[i], group[j] = group[j], group[i] })
	group = group[:1+n.rng.IntN(room)]
	n.hold(n.duration(), n.separate(group), group...)
}

// separate cuts a group off from all other nodes. Overlapping groups make a partition with more than two sides.
func (n *nemesis) separate(group []int) (heal func()) {
	n.c.Partition(group)
	return func() {
		n.c.Logf("heal the partition %v", group)
		for _, i := range group {
			for _, other := range n.c.all() {
				n.c.net.Heal(n.c.Node(i).id, other.id)
				n.c.net.Heal(other.id, n.c.Node(i).id)
			}
		}
	}
}

// cutSequencer deposes the sequencer without telling it.
func (n *nemesis) cutSequencer() {
	if s := n.c.Sequencer(); s != 0 {
		n.hold(n.between(time.Second, 4*time.Second), n.c.PartitionPlacement(s))
	}
}

// moveSequencer moves the sequencer, every other time to node 1. Tests give that node a long election timeout, so
// that it keeps assigning revisions long after it has been deposed.
func (n *nemesis) moveSequencer() {
	to := n.c.Node(1 + n.rng.IntN(2)*n.rng.IntN(n.c.Size()))
	from := n.c.Node(max(n.c.Sequencer(), 1))
	n.changes.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		_, err := call(ctx, from, func(ctx context.Context, p *node.Node) (any, error) { return nil, p.MoveLeader(ctx, to.id) })
		n.c.Logf("sequencer %d -> %d: %v", from.index, to.index, err)
	})
}

// duration is shorter than an election about as often as it is longer.
func (n *nemesis) duration() time.Duration {
	if n.rng.IntN(2) == 0 {
		return n.between(20*time.Millisecond, 900*time.Millisecond)
	}
	return n.between(900*time.Millisecond, 5*time.Second)
}

func (n *nemesis) kill(i int) func() {
	n.c.Kill(i)
	return func() { n.c.Restart(i) }
}

func (n *nemesis) powerOff(i int) func() {
	n.c.PowerOff(i)
	return func() { n.c.Restart(i) }
}

func (n *nemesis) restart(i int) func() {
	n.c.Logf("stop %d", i)
	if err := n.c.Node(i).Stop(); err != nil {
		n.c.t.Errorf("stopping node %d: %v", i, err)
	}
	return func() { n.c.Restart(i) }
}

func (n *nemesis) isolate(i int) func() {
	n.c.Isolate(i)
	return func() { n.c.Reconnect(i) }
}

// cutOneWay cuts either all messages to a node or all messages from it.
func (n *nemesis) cutOneWay(i int) func() {
	mute := n.rng.IntN(2) == 0
	each := func(f func(from, to int)) {
		for j := 1; j <= n.c.Size(); j++ {
			switch {
			case j == i:
			case mute:
				f(i, j)
			default:
				f(j, i)
			}
		}
	}
	each(n.c.Cut)
	return func() { each(n.c.Mend) }
}

// cutPair separates two nodes. Both still reach the others.
func (n *nemesis) cutPair(i int) func() {
	j := i%n.c.Size() + 1
	if j == i {
		return func() {}
	}
	n.c.Cut(i, j)
	n.c.Cut(j, i)
	return func() { n.c.Mend(i, j); n.c.Mend(j, i) }
}

// cutDirection cuts what a node sends to one other node.
func (n *nemesis) cutDirection(i int) func() {
	j := 1 + n.rng.IntN(n.c.Size())
	n.c.Cut(i, j)
	return func() { n.c.Mend(i, j) }
}

// slowNode slows down the CPU, the disk or the network of a node. Round trips stay below 400 ms, above which
// idle connections break and the node is dead rather than slow.
func (n *nemesis) slowNode(i int) func() {
	switch delay := n.between(50*time.Millisecond, 300*time.Millisecond); n.rng.IntN(3) {
	case 0:
		return n.c.Starve(i, 30*time.Millisecond, 100*time.Millisecond+delay)
	case 1:
		n.c.SlowDisk(i, delay)
		return func() { n.c.SlowDisk(i, 0) }
	default:
		n.c.SlowNetwork(i, delay/2)
		return func() { n.c.SlowNetwork(i, 0) }
	}
}

func (n *nemesis) suspend(i int) func() {
	n.c.Suspend(i)
	return func() { n.c.Resume(i) }
}

func (n *nemesis) slowLink() {
	i, j := 1+n.rng.IntN(n.c.Size()), 1+n.rng.IntN(n.c.Size())
	if i == j {
		return
	}
	d := n.between(time.Millisecond, 150*time.Millisecond)
	n.c.SlowLink(i, j, d, d)
	n.hold(n.duration(), func() { n.c.SlowLink(i, j, 0, 0) })
}

func (n *nemesis) drop() {
	n.c.DropRaft(0.05 + 0.25*n.rng.Float64())
	n.hold(n.duration(), func() { n.c.DropRaft(0) })
}

func (n *nemesis) transfer() {
	n.c.Transfer(RangeID(n.rng.IntN(max(n.c.opt.Splits, 0)+1)), 1+n.rng.IntN(n.c.Size()))
}

// split splits a range at one of the workload's keys. The nemesis does not wait for it, because it may take
// as long as an election.
func (n *nemesis) split() {
	through, key := 1+n.rng.IntN(n.c.Size()), Key(n.rng.IntN(Keys))
	n.changes.Go(func() { _ = n.c.Split(through, key) })
}

// merge merges the range of one of the workload's keys with its neighbour.
func (n *nemesis) merge() {
	through, key := 1+n.rng.IntN(n.c.Size()), Key(n.rng.IntN(Keys))
	n.c.wg.Go(func() {
		n.c.Align(through, key)
		_ = n.c.Merge(through, key)
	})
}

// Churn splits and merges ranges, several at once, until stop is called.
func (c *Cluster) Churn(workers int) (stop func()) {
	ended := make(chan struct{})
	var all sync.WaitGroup
	for i := range workers {
		rng := rand.New(rand.NewPCG(c.opt.Seed, uint64(200+i)))
		all.Go(func() {
			for {
				select {
				case <-ended:
					return
				case <-time.After(time.Duration(rng.Int64N(int64(200 * time.Millisecond)))):
				}
				through, key := 1+rng.IntN(c.Size()), Key(rng.IntN(Keys))
				if rng.IntN(2) == 0 {
					_ = c.Split(through, key)
					continue
				}
				if c.Size() > 3 {
					c.Align(through, key)
				}
				_ = c.Merge(through, key)
			}
		})
	}
	return func() {
		close(ended)
		all.Wait()
	}
}

// move begins to replace a replica of a random range.
func (n *nemesis) move() {
	through, key, seed := 1+n.rng.IntN(n.c.Size()), Key(n.rng.IntN(Keys)), n.rng.Uint64()
	n.changes.Go(func() { n.c.Move(through, key, seed) })
}

// blackout sometimes cuts the power of all nodes at once.
func (n *nemesis) blackout() {
	if n.rng.IntN(4) != 0 {
		return
	}
	n.c.Logf("blackout")
	n.undoAll()
	nodes := n.c.Size() // a node that joins meanwhile keeps its power
	for i := 1; i <= nodes; i++ {
		n.c.PowerOff(i)
	}
	time.Sleep(n.between(10*time.Millisecond, 500*time.Millisecond))
	for i := 1; i <= nodes; i++ {
		n.c.Restart(i)
	}
	time.Sleep(n.between(time.Second, 3*time.Second))
}

func (n *nemesis) undoAll() {
	for _, h := range n.active {
		h.undo()
	}
	n.active = nil
}
