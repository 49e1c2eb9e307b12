package sim

import (
	"math/rand/v2"
	"sync"
	"time"
)

// Faults is a set of kinds of faults.
type Faults uint

// The kinds of faults.
const (
	Kills     Faults = 1 << iota // processes killed and restarted
	PowerLoss                    // machines that lose power, sometimes all at once
	Restarts                     // clean restarts
	Cuts                         // nodes or directions cut off
	Suspends                     // machines that sleep
	SlowLinks                    // slow directions and lost Raft messages
	Transfers                    // transfers of leadership
	Splits                       // splits of ranges
	Moves                        // replicas added, replaced and removed
	Merges                       // merges of neighbours
	Partial                      // one direction of one link cut; nodes with a slow CPU, disk or network

	AllFaults = Kills | PowerLoss | Restarts | Cuts | Suspends | SlowLinks | Transfers
)

// harm is a fault and the function that ends it.
type harm struct {
	until time.Time
	node  int // the node that is faulty meanwhile; 0: none
	undo  func()
}

// nemesis injects random faults. Only a minority of the nodes is faulty at the same time (one, in a cluster
// of one or two), except after a power failure of all.
type nemesis struct {
	c      *Cluster
	rng    *rand.Rand
	faults Faults
	active []harm
	// changes waits for the changes of ranges that are under way.
	changes sync.WaitGroup
}

// Nemesis injects faults of the given kinds for a while, and then ends them all. When it returns, no change
// of a range is under way, except changes by placement.
func (c *Cluster) Nemesis(d time.Duration, faults Faults) {
	n := &nemesis{c: c, rng: rand.New(rand.NewPCG(c.opt.Seed, 2)), faults: faults}
	end := time.Now().Add(d)
	for time.Now().Before(end) {
		n.act()
		pause := time.Now().Add(n.between(50*time.Millisecond, 1500*time.Millisecond))
		for time.Now().Before(pause) {
			n.undoDue()
			time.Sleep(20 * time.Millisecond)
		}
	}
	n.undoAll()
	c.Heal()
	n.changes.Wait()
}

func (n *nemesis) between(low, high time.Duration) time.Duration {
	return low + time.Duration(n.rng.Int64N(int64(high-low)))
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

// victim selects a node without a fault, every other time the sequencer's. It returns 0 if too many nodes
// have faults.
func (n *nemesis) victim() int {
	hurt := map[int]bool{}
	for _, h := range n.active {
		if h.node != 0 {
			hurt[h.node] = true
		}
	}
	nodes := n.c.staying()
	if len(hurt) >= max(1, (len(nodes)-1)/2) {
		return 0
	}
	if s := n.c.Sequencer(); s != 0 && !hurt[s] && n.rng.IntN(2) == 0 {
		return s
	}
	for {
		if i := nodes[n.rng.IntN(len(nodes))].index; !hurt[i] {
			return i
		}
	}
}

// act begins one fault.
func (n *nemesis) act() {
	type nodeFault struct {
		kind Faults
		do   func(i int) func()
	}
	kinds := []nodeFault{
		{Kills, n.kill}, {Kills, n.kill}, {PowerLoss, n.powerOff}, {Restarts, n.restart},
		{Cuts, n.isolate}, {Cuts, n.isolate}, {Cuts, n.cutOneWay}, {Cuts, n.cutPair}, {Suspends, n.suspend},
	}
	if n.faults&Partial != 0 {
		kinds = append(kinds, nodeFault{Partial, n.cutDirection}, nodeFault{Partial, n.slowNode})
	}
	strangers := []struct {
		kind Faults
		do   func()
	}{{SlowLinks, n.slowLink}, {SlowLinks, n.drop}, {Transfers, n.transfer}, {Transfers, n.transfer},
		{PowerLoss, n.blackout}, {Splits, n.split}, {Splits, n.split}, {Splits, n.split},
		{Moves, n.move}, {Moves, n.move}, {Moves, n.move}, {Merges, n.merge}, {Merges, n.merge}, {Merges, n.merge}}
	for {
		k := n.rng.IntN(len(kinds) + len(strangers))
		if k >= len(kinds) {
			if s := strangers[k-len(kinds)]; n.faults&s.kind != 0 {
				s.do()
				return
			}
			continue
		}
		if n.faults&kinds[k].kind == 0 {
			continue
		}
		if i := n.victim(); i != 0 {
			undo := kinds[k].do(i)
			n.active = append(n.active, harm{time.Now().Add(n.duration()), i, undo})
		}
		return
	}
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
	n.active = append(n.active, harm{time.Now().Add(n.duration()), 0, func() { n.c.SlowLink(i, j, 0, 0) }})
}

func (n *nemesis) drop() {
	n.c.DropRaft(0.05 + 0.25*n.rng.Float64())
	n.active = append(n.active, harm{time.Now().Add(n.duration()), 0, func() { n.c.DropRaft(0) }})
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
	for i := 1; i <= n.c.Size(); i++ {
		n.c.PowerOff(i)
	}
	time.Sleep(n.between(10*time.Millisecond, 500*time.Millisecond))
	for i := 1; i <= n.c.Size(); i++ {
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
