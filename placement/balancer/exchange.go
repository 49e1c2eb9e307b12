package balancer

import (
	"cmp"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/internal/copyset"
)

const (
	// sampleMax bounds the ranges of a node that a plan considers, apart from those above the average load.
	sampleMax = 256
	// One exchange is the best of triesMax ranges of a node, and as many of each of the targetsMax emptiest nodes.
	triesMax   = 12
	targetsMax = 4
)

// exchange moves a range to other nodes. Unless back.i is -1, that range takes the nodes that it leaves, and leaves those
// that it takes.
type exchange struct {
	candidate
	to     []int32
	back   candidate
	backTo []int32
	target int32   // the node of the other set that it is meant to fill
	worth  float64 // the gain per copy
}

// candidate is a range, and the copyset that it is in.
type candidate struct {
	i    int32
	home []int32
}

// alone is exchange.back if only one range moves.
var alone = candidate{i: -1}

func (e *exchange) swaps() bool { return e.back.i >= 0 }

// exchanger finds and queues exchanges within a pool, for bytes (replicas.go) or load (hot.go). It permits none that
// pushes replica counts or node pairs beyond their limits, so none causes a new layout.
type exchanger struct {
	set    *Settings
	ledger *ledger
	survey *survey
	queue  *moveQueue

	pool *pool
	size func(i int32) float64
	// samples has some ranges of each node that may move, the largest first.
	samples [][]int32
}

func (p *Planner) exchanger(o *pool, size func(i int32) float64) exchanger {
	return exchanger{set: p.set, ledger: &p.ledger, survey: &p.survey, queue: &p.queue, pool: o, size: size}
}

// sample collects ranges that may move. One that has just changed may not, unless it is exempt or queued to move anyway.
func (x *exchanger) sample(exempt func(i int32) bool) {
	x.samples = make([][]int32, len(x.ledger.nodes))
	seen := make([]int, len(x.ledger.nodes))
	for at, f := range x.survey.marks {
		i := int32(at)
		if x.survey.pools[i] != x.pool || f&^(fresh|keptSmall) != 0 || f&fresh != 0 && x.queue.goals[i] == nil && !exempt(i) {
			continue
		}
		var buf [8]int32
		for _, n := range x.queue.finalNodes(i, buf[:0]) {
			if seen[n]%(x.pool.placed[n]*len(x.pool.ranges)/x.pool.weight/sampleMax+1) == 0 || x.ledger.aboveAverage(&x.survey.ranges[i]) {
				x.samples[n] = append(x.samples[n], i)
			}
			seen[n]++
		}
	}
	for _, sample := range x.samples {
		slices.SortStableFunc(sample, func(a, b int32) int { return cmp.Compare(x.size(b), x.size(a)) })
	}
}

// remaining returns the sample of a node without the ranges that this plan has exchanged.
func (x *exchanger) remaining(n int32) []int32 {
	x.samples[n] = slices.DeleteFunc(x.samples[n], func(i int32) bool { return x.survey.marks[i]&exchanged != 0 })
	return x.samples[n]
}

// each calls relieve for the sources until it fails for all. The fullest come first, and each gives one range before any
// gives a second.
func (x *exchanger) each(sources []int32, level func(n int32) float64, relieve func(n int32) bool) {
	for left := x.set.StepsMax; len(sources) > 0 && left > 0; {
		slices.SortStableFunc(sources, func(a, b int32) int { return cmp.Compare(level(b), level(a)) })
		sources = slices.DeleteFunc(sources, func(n int32) bool {
			done := left > 0 && relieve(n)
			left -= b2i(done)
			return !done
		})
	}
}

// emptiest returns the nodes with the lowest levels that accept replicas and are below a limit.
func (x *exchanger) emptiest(level func(n int32) float64, limit float64, most int) (nodes []int32) {
	for n := range int32(len(x.ledger.nodes)) {
		if x.ledger.nodes[n].ineligible != "" || x.pool.quota[n] == 0 || level(n) >= limit {
			continue
		}
		at, _ := slices.BinarySearchFunc(nodes, level(n), func(m int32, l float64) int { return cmp.Compare(level(m), l) })
		if nodes = slices.Insert(nodes, at, n); len(nodes) >= most {
			nodes = nodes[:most]
			limit = level(nodes[most-1])
		}
	}
	return nodes
}

// trySet tries to move each of a node's ranges to the copyset of another range, alone and in exchange for it.
func (x *exchanger) trySet(from, target int32, own []candidate, other candidate, try func(exchange)) {
	for _, c := range own {
		if !slices.Contains(other.home, from) && !slices.Contains(c.home, target) {
			try(exchange{candidate: c, to: other.home, back: alone, target: target})
			try(exchange{candidate: c, to: other.home, back: other, backTo: c.home, target: target})
		}
	}
}

// tryReplica tries to move only the replica that each of a node's ranges has on it, which may make a new copyset. back
// moves its replica in the other direction.
func (x *exchanger) tryReplica(from, target int32, own []candidate, back candidate, try func(exchange)) {
	if slices.Contains(back.home, from) {
		return
	}
	for _, c := range own {
		if !slices.Contains(c.home, target) {
			try(exchange{candidate: c, to: replaced(c.home, from, target), back: back, backTo: replaced(back.home, target, from), target: target})
		}
	}
}

// replaced returns a sorted copy of nodes in which one is replaced.
func replaced(nodes []int32, out, in int32) []int32 {
	nodes = slices.Clone(nodes)
	if at := slices.Index(nodes, out); at >= 0 {
		nodes[at] = in
	}
	slices.Sort(nodes)
	return nodes
}

// permits reports whether an exchange respects rules, failure domains, disk space, node pairs and replica counts.
func (x *exchanger) permits(e *exchange) bool {
	shifted := x.survey.weight(e.i)
	if e.swaps() {
		shifted -= x.survey.weight(e.back.i)
	}
	switch {
	case !x.queue.admits(e.i, e.to, false) || x.pool.cost(e.to) > x.pool.cost(e.home):
	case e.swaps() && (!x.queue.admits(e.back.i, e.backTo, false) || x.pool.cost(e.backTo) > x.pool.cost(e.back.home)):
	case !x.keepsPairs(e):
	case !x.keepsCounts(e.home, e.to, -shifted) || !x.keepsCounts(e.to, e.home, shifted):
	default:
		return true
	}
	return false
}

// keepsPairs reports whether the copysets after an exchange fit the budget of node pairs. The budget is ignored while an
// operator has paused the scheduler that enforces it.
func (x *exchanger) keepsPairs(e *exchange) bool {
	added := x.pool.pairs.New(e.to) + x.pool.pairs.New(e.backTo)
	return added == 0 || x.set.Paused[Replicas] || x.pool.pairs.Len()+added <= copyset.PairBudget(x.pool.usable, x.pool.target)
}

// keepsCounts reports whether nodes may gain or lose a weight: they stay well within the tolerance, or approach it.
func (x *exchanger) keepsCounts(nodes, except []int32, change int) bool {
	measure := x.ledger.excess
	if change > 0 && x.pool.coarse() { // there, too much weight causes a new layout only if it overloads a node
		measure = x.ledger.overload
	}
	for _, n := range nodes {
		excess := func(change int) int { return measure(x.pool, n, x.pool.placed[n]+change, newLayoutSlack) }
		if !slices.Contains(except, n) && excess(change) > excess(0) {
			return false
		}
	}
	return true
}

// queueExchange queues the moves of an exchange. backReason is the reason for the move in the other direction.
func (x *exchanger) queueExchange(e exchange, move Move, backReason string) {
	x.queue.redirect(e.i, x.ledger.newGoal(move, e.to))
	x.survey.marks[e.i] |= exchanged
	if e.swaps() {
		move.Reason = backReason
		x.queue.redirect(e.back.i, x.ledger.newGoal(move, e.backTo))
		x.survey.marks[e.back.i] |= exchanged
	}
}
