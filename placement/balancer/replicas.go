package balancer

import (
	"cmp"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/internal/copyset"
)

// balanceReplicas balances bytes over the nodes. Their numbers of replicas are balanced already, by balanceCounts.
func (p *Planner) balanceReplicas() {
	p.fillLearnerNodes()
	if slices.ContainsFunc(p.pools.all, p.ledger.limited) {
		p.draft.refuse(-1, -1, "there are too few nodes for the replication factor: add nodes")
	}
	if p.unmeasured() {
		return
	}
	p.even(balance{measure: byBytes, tolerance: p.set.Tolerance, sizeMin: min(1/p.ledger.mean[byCount], p.set.Tolerance) / 4})
}

// balance evens out bytes or writes by exchanges: it moves a range to another copyset, or swaps two ranges.
//
// An exchange must narrow a difference that is larger than the tolerance, and lower the sum of squares of the nodes'
// levels by more than its reverse could. So no two exchanges undo each other, and at some point there are none
// left. None pushes replica counts or node pairs beyond their limits, so none causes a new layout.
type balance struct {
	set    *Settings
	ledger *ledger
	survey *survey
	queue  *moveQueue
	draft  *draft
	hot    *hotNodes // nil unless the measure is writes

	pool    *pool // ranges are exchanged only within their pool
	measure int
	// tolerance is the accepted difference between nodes, and sizeMin the least that an exchange must shift.
	tolerance, sizeMin float64
	// samples has some ranges of each node that may move, the largest first.
	samples [][]int32
}

const (
	// sampleMax bounds the ranges of a node that a plan considers, apart from hot ones.
	sampleMax = 256
	// One exchange is the best of triesMax ranges of a node, and as many of each of the targetsMax emptiest nodes.
	triesMax   = 12
	targetsMax = 4
)

// even queues moves from the nodes that hold the most of a measure to those that hold the least.
func (p *Planner) even(b balance) {
	b.set, b.ledger, b.survey, b.queue, b.draft = p.set, &p.ledger, &p.survey, &p.queue, &p.draft
	for _, o := range p.pools.all {
		if o.pairs != nil {
			b.pool = o
			b.run()
		}
	}
}

func (b *balance) run() {
	var sources []int32
	for n := range b.ledger.nodes {
		if b.ledger.nodes[n].condition == healthy && b.pool.quota[n] > 0 && len(b.targets(int32(n), 1)) > 0 &&
			(b.measure != byLoad || b.staysHot(int32(n))) {
			sources = append(sources, int32(n))
		}
	}
	if len(sources) == 0 {
		return
	}
	b.sample()
	// The fullest nodes come first. Each gives one range before any gives a second.
	for left := b.set.StepsMax; len(sources) > 0 && left > 0; {
		slices.SortStableFunc(sources, func(x, y int32) int { return cmp.Compare(b.of(y), b.of(x)) })
		sources = slices.DeleteFunc(sources, func(n int32) bool {
			done := left > 0 && b.relieve(n)
			left -= b2i(done)
			return !done
		})
	}
}

// of returns how much of the measure a node holds, relative to its fair share.
func (b *balance) of(n int32) float64 {
	return b.weight(n) * b.ledger.nodes[n].held[b.measure] / b.ledger.mean[b.measure]
}

// weight scales a node's holdings by its quota, so that nodes with different disks are comparable.
func (b *balance) weight(n int32) float64 { return b.ledger.mean[byCount] / b.ledger.nodes[n].quota }

func (b *balance) size(i int32) float64 { return b.ledger.sizes(&b.survey.ranges[i])[b.measure] }

// targets returns the emptiest nodes that accept replicas and are more than the tolerance below a node.
func (b *balance) targets(from int32, most int) (nodes []int32) {
	limit := b.of(from) - b.tolerance
	for i := range b.ledger.nodes {
		n := int32(i)
		if b.ledger.nodes[n].ineligible != "" || b.pool.quota[n] == 0 || b.of(n) >= limit {
			continue
		}
		at, _ := slices.BinarySearchFunc(nodes, b.of(n), func(m int32, l float64) int { return cmp.Compare(b.of(m), l) })
		if nodes = slices.Insert(nodes, at, n); len(nodes) >= most {
			nodes = nodes[:most]
			limit = b.of(nodes[most-1])
		}
	}
	return nodes
}

// sample collects ranges that may move. One that has just changed may not, unless it is queued to move anyway.
func (b *balance) sample() {
	b.samples = make([][]int32, len(b.ledger.nodes))
	seen := make([]int, len(b.ledger.nodes))
	for at, f := range b.survey.marks {
		i := int32(at)
		if b.measure == byLoad && b.survey.newPiece(i) {
			f &^= fresh
		}
		if b.survey.pools[i] != b.pool || f&^fresh != 0 || f != 0 && b.queue.goals[i] == nil {
			continue
		}
		var buf [8]int32
		hot := b.measure == byLoad && b.size(i) >= b.sizeMin
		for _, n := range b.queue.finalNodes(i, buf[:0]) {
			if hot || seen[n]%(b.pool.placed[n]/sampleMax+1) == 0 {
				b.samples[n] = append(b.samples[n], i)
			}
			seen[n]++
		}
	}
	for _, sample := range b.samples {
		slices.SortStableFunc(sample, func(x, y int32) int { return cmp.Compare(b.size(y), b.size(x)) })
	}
}

// candidate is a range, and the copyset that it is in.
type candidate struct {
	i    int32
	home []int32
}

// candidates returns ranges of a node that have at least a size, from the largest to the smallest.
func (b *balance) candidates(n int32, sizeMin float64) (picked []candidate) {
	b.samples[n] = slices.DeleteFunc(b.samples[n], func(i int32) bool { return b.survey.marks[i]&exchanged != 0 })
	sample := b.samples[n]
	for len(sample) > 0 && b.size(sample[len(sample)-1]) < sizeMin {
		sample = sample[:len(sample)-1]
	}
	tries := min(len(sample), triesMax)
	for t := range tries {
		i := b.endOfRun(sample[t*(len(sample)-1)/max(tries-1, 1):], len(sample)/tries)
		picked = append(picked, candidate{i, b.queue.finalNodes(i, nil)})
	}
	return picked
}

// endOfRun returns the first of the sorted ranges, unless one of the next few is nearly as large and at the end of a run.
func (b *balance) endOfRun(sorted []int32, few int) int32 {
	for _, i := range sorted[:min(len(sorted), few, sampleMax/triesMax)] {
		var buf [8]int32
		if hotterBy*b.size(i) >= b.size(sorted[0]) && b.queue.neighborsOn(i, b.queue.finalNodes(i, buf[:0])) == 1 {
			return i
		}
	}
	return sorted[0]
}

// exchange moves a range to another copyset. Unless back is -1, that range moves the other way.
type exchange struct {
	candidate
	to     []int32
	back   int32
	target int32   // the node of the other set that it is meant to fill
	worth  float64 // the gain per copied replica, less if it breaks runs
}

// relieve queues the best exchange that lowers a node's level, and reports whether there is one.
func (b *balance) relieve(from int32) bool {
	targets := b.targets(from, targetsMax)
	if len(targets) == 0 {
		return false
	}
	var best exchange
	own := b.candidates(from, b.sizeMin)
	for _, target := range targets {
		for _, other := range b.candidates(target, 0) {
			for _, c := range own {
				if !slices.Contains(other.home, from) {
					b.consider(&best, exchange{candidate: c, to: other.home, back: -1, target: target})
					b.consider(&best, exchange{candidate: c, to: other.home, back: other.i, target: target})
				}
			}
		}
	}
	if best.worth == 0 {
		b.considerNewSets(&best, from, own)
	}
	if best.worth == 0 {
		b.draft.refuse(-1, from, "it has more "+measureNames[b.measure]+" per replica than other nodes, but its ranges "+
			"are busy, changed recently, or have no better place now")
		return false
	}
	move := Move{Scheduler: b.draft.by, Reason: "shifts " + measureNames[b.measure] + " from " + b.ledger.nodes[from].title() +
		" to " + b.ledger.nodes[best.target].title()}
	b.queue.redirect(best.i, b.ledger.newGoal(move, best.to))
	b.survey.marks[best.i] |= exchanged
	if best.back >= 0 {
		move.Reason = "makes room for a range with more " + measureNames[b.measure]
		b.queue.redirect(best.back, b.ledger.newGoal(move, best.home))
		b.survey.marks[best.back] |= exchanged
	}
	return true
}

// considerNewSets tries to move a single replica. That makes a new copyset, so it needs spare node pairs, unless
// an operator has paused the scheduler that limits them.
func (b *balance) considerNewSets(best *exchange, from int32, own []candidate) {
	budget := copyset.PairBudget(b.pool.usable, b.pool.target)
	for _, target := range b.targets(from, 4*targetsMax) {
		for _, c := range own {
			to := slices.Clone(c.home)
			to[slices.Index(to, from)] = target
			if slices.Sort(to); b.set.Paused[Replicas] || b.pool.pairs.Len()+b.pool.pairs.New(to) <= budget {
				b.consider(best, exchange{candidate: c, to: to, back: -1, target: target})
			}
		}
	}
}

// consider replaces the best exchange by another one if that is allowed and worth more.
func (b *balance) consider(best *exchange, e exchange) {
	shifted := b.ledger.sizes(&b.survey.ranges[e.i])
	hot, copies := shifted[byLoad] >= b.ledger.hotSize(), len(e.to)-copyset.Overlap(e.home, e.to)
	if e.back >= 0 {
		back := b.ledger.sizes(&b.survey.ranges[e.back])
		if b.measure == byLoad && shifted[byLoad] < hotterBy*back[byLoad] {
			return
		}
		hot, copies = hot || back[byLoad] >= b.ledger.hotSize(), 2*copies
		for m := range shifted {
			shifted[m] -= back[m]
		}
	}
	if shifted[b.measure] < b.sizeMin || slices.Contains(e.home, e.target) {
		return
	}
	e.worth = b.gain(&e, b.measure, shifted[b.measure], 1.5) / float64(copies)
	if e.worth > best.worth {
		e.worth /= float64(1 + max(b.breaks(&e), 0))
	}
	switch {
	case e.worth <= best.worth:
	case b.measure == byBytes && hot && b.gain(&e, byLoad, shifted[byLoad], 1) < 0: // it would unbalance the load
	case !b.queue.admits(e.i, e.to, false) || b.pool.cost(e.to) > b.pool.cost(e.home):
	case e.back >= 0 && (!b.queue.admits(e.back, e.home, false) || b.pool.cost(e.to) < b.pool.cost(e.home)):
	case e.back < 0 && !(b.keepsCounts(e.home, e.to, -1) && b.keepsCounts(e.to, e.home, 1)):
	default:
		*best = e
	}
}

// breaks returns how many boundaries between runs an exchange adds. A range on its own counts as the end of a run, or
// the same few would move again and again.
func (b *balance) breaks(e *exchange) int {
	added := max(b.queue.neighborsOn(e.i, e.home), 1) - b.queue.neighborsOn(e.i, e.to)
	if e.back >= 0 {
		added += max(b.queue.neighborsOn(e.back, e.to), 1) - b.queue.neighborsOn(e.back, e.home)
	}
	return added
}

// gain returns how much an exchange lowers the sum of squares of a measure. With a margin above 1, an exchange
// whose reverse would be about as good gains nothing.
func (b *balance) gain(e *exchange, measure int, shifted, margin float64) (sum float64) {
	add := func(nodes, except []int32, sign float64) {
		for _, n := range nodes {
			if !slices.Contains(except, n) {
				sum += b.weight(n) * shifted * (2*sign*b.ledger.nodes[n].held[measure]/b.ledger.mean[measure] - margin*shifted)
			}
		}
	}
	add(e.home, e.to, 1)
	add(e.to, e.home, -1)
	return sum
}

// keepsCounts reports whether nodes may gain or lose a replica: they stay well within the tolerance, or approach it.
func (b *balance) keepsCounts(nodes, except []int32, change int) bool {
	for _, n := range nodes {
		placed, tolerance := b.pool.placed[n], b.set.Tolerance/2
		if node := b.ledger.inLayout(b.pool, n); !slices.Contains(except, n) &&
			node.Excess(placed+change, tolerance) > node.Excess(placed, tolerance) {
			return false
		}
	}
	return true
}
