package balancer

import (
	"encoding/binary"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/internal/copyset"
)

// The ranges of a cluster live on a few sets of nodes, the copysets. They are not stored: they are the sets on
// which ranges are, or will be after their moves. If these sets leave a node outside the tolerance, or join too
// many pairs of nodes, the planner computes a better layout and queues all moves that lead to it. Queued moves count
// as done, so later plans find nothing to correct. Each pool of ranges has a layout of its own.

// setIndex numbers distinct sets of nodes.
type setIndex struct {
	sets []copyset.Set
	at   map[string]int32
	key  []byte
}

// of returns the number of a set of sorted nodes. It adds a set that is new.
func (x *setIndex) of(nodes []int32) int32 {
	x.key = x.key[:0]
	for _, n := range nodes {
		x.key = binary.LittleEndian.AppendUint32(x.key, uint32(n))
	}
	at, ok := x.at[string(x.key)]
	if !ok {
		if x.at == nil {
			x.at = map[string]int32{}
		}
		at = int32(len(x.sets))
		x.at[string(x.key)], x.sets = at, append(x.sets, copyset.Set{Nodes: slices.Clone(nodes)})
	}
	return at
}

// nodes returns the nodes of each set.
func (x *setIndex) nodes() (nodes [][]int32) {
	for _, s := range x.sets {
		nodes = append(nodes, s.Nodes)
	}
	return nodes
}

// balanceCounts evens out the weights of the nodes' replicas, pool by pool.
func (p *Planner) balanceCounts() {
	if p.ledger.partitioned || !slices.ContainsFunc(p.pools.all, (*pool).hasChoice) {
		return
	}
	p.layout = layout{set: p.set, ledger: &p.ledger, survey: &p.survey, queue: &p.queue, usage: &p.usage, sets: p.layout.sets}
	p.draft.by = Replicas
	for _, o := range p.pools.all {
		if !p.layout.layOut(o) {
			p.draft.refuse(-1, -1, "no better layout was found: some nodes accept no replicas, or failure domains restrict them")
		}
		p.draft.plan.AwaitsSizes = p.draft.plan.AwaitsSizes || o.awaitsSizes
	}
}

// layout assigns the ranges of a pool to copysets.
type layout struct {
	set    *Settings
	ledger *ledger
	survey *survey
	queue  *moveQueue
	usage  *usage

	sets []int32 // by range: the number of its copyset in its pool, if it is in pool.ranges
}

// layOut finds a pool's copysets and the nodes' quotas, and queues the moves to a better layout if one is needed.
// It returns false if one is needed but none was found.
func (l *layout) layOut(o *pool) bool {
	for i, f := range l.survey.marks {
		if f&unplaced == 0 && l.survey.pools[i] == o {
			o.ranges = append(o.ranges, int32(i))
		}
	}
	if len(o.ranges) == 0 {
		return true
	}
	l.chooseUnit(o)
	var index setIndex
	l.sets = resize(l.sets, len(l.survey.ranges))
	for _, i := range o.ranges {
		var buf [8]int32
		l.sets[i] = index.of(l.queue.finalNodes(i, buf[:0]))
		weight := l.survey.weight(i)
		index.sets[l.sets[i]].Ranges += weight
		o.weight += weight
		o.heaviest = max(o.heaviest, weight)
		o.weighty += b2i(weight > 1)
	}
	if !o.hasChoice() { // the ranges still count when those of other pools are balanced
		for _, s := range index.sets {
			for _, n := range s.Nodes {
				l.ledger.nodes[n].quota += float64(s.Ranges)
			}
		}
		return true
	}
	nodes := len(l.ledger.nodes)
	o.pairs, o.placed, o.quota = copyset.NewPairs(nodes), make([]int, nodes), make([]float64, nodes)
	for _, s := range index.sets {
		o.count(s.Nodes, s.Ranges)
	}
	o.sets = index.nodes()
	l.setQuotas(o)
	l.setCeilings(o)
	if l.set.Paused[Replicas] {
		return true
	}
	for n := range int32(nodes) {
		o.needsPieces = o.needsPieces || l.ledger.needsPiece(o, n)
	}
	if !l.ledger.needsLayout(o) {
		return true
	}
	o.awaitsSizes = !l.weighed(o)
	return o.awaitsSizes || l.changeLayout(o, &index)
}

// count adds a weight to a copyset, or removes it if it is negative.
func (o *pool) count(nodes []int32, weight int) {
	o.pairs.Add(nodes, weight)
	for _, n := range nodes {
		o.placed[n] += weight
	}
}

func (l *ledger) inLayout(o *pool, n int32) copyset.Node {
	return copyset.Node{Quota: o.quota[n], Closed: l.nodes[n].ineligible != ""}
}

func (l *layout) problem(o *pool) *copyset.Problem {
	t := &l.ledger.places
	problem := &copyset.Problem{
		Size: o.target, Tolerance: l.set.Tolerance, PairsMax: copyset.PairBudget(o.usable, o.target),
		Spread: func(nodes []int32) bool { return o.cost(nodes) <= o.leastCosts[o.target] },
	}
	for n := range l.ledger.nodes {
		problem.Nodes = append(problem.Nodes, l.ledger.inLayout(o, int32(n)))
		if o.quota[n] > 0 {
			problem.Order = append(problem.Order, int32(n))
		}
	}
	slices.SortFunc(problem.Order, func(a, b int32) int { return slices.Compare(t.pathOf(a), t.pathOf(b)) })
	return problem
}

// changeLayout queues the moves to a better layout, unless that has as many defects; then it returns false. No other
// rebalancing move adds a defect, so layouts cannot oscillate. If ranges are too large for that layout, they are halved first.
func (l *layout) changeLayout(o *pool, index *setIndex) bool {
	problem := l.problem(o)
	k := l.sketch(o, problem, index, nil)
	before, filled := k.defects(), false
	if o.heaviest > 1 && o.weighty*o.target <= fillRangesMax*o.usable {
		unmet := k.fill()
		if l.halveForLayout(o, unmet) {
			return true
		}
		filled = len(unmet) == 0 && k.defects().Total() == 0
	}
	if !filled {
		solved := l.sketch(o, problem, index, l.assign(o, index, o.solve(problem, index)).moves)
		if o.heaviest > 1 {
			solved.trim()
		}
		if solved.defects().Total() < k.defects().Total() {
			k = solved
		}
	}
	if k.defects().Total() >= before.Total() {
		return false
	}
	move := Move{Scheduler: Replicas, Reason: "evens out replicas by disk size", absent: l.ledger.absent}
	if slices.ContainsFunc(problem.Order, func(n int32) bool {
		return l.ledger.nodes[n].limited && l.ledger.excess(o, n, o.placed[n], 1) > 0
	}) {
		move.Reason = "evens out replicas by what the nodes can serve"
	}
	if o.barred != nil {
		move.Reason += " among the nodes that its rule allows"
	}
	if before.Replicas == 0 {
		move.Reason, move.Gradual, move.optional = "reduces the node pairs that share a range", true, true
	}
	grows := slices.ContainsFunc(problem.Order, func(n int32) bool { return o.placed[n] == 0 })
	goals := map[int32]*goal{}
	for _, m := range k.moves() {
		l.sets[m.i] = m.to
		if l.queue.freesSpace(m.i) { // a move off a full disk keeps its reason and its urgency
			old := l.queue.goals[m.i]
			l.queue.redirect(m.i, l.ledger.newGoal(Move{Scheduler: old.Scheduler, Reason: old.Reason}, index.sets[m.to].Nodes))
			continue
		}
		if goals[m.to] == nil {
			goals[m.to] = l.ledger.newGoal(move, index.sets[m.to].Nodes)
		}
		l.queue.redirect(m.i, goals[m.to])
	}
	if o.sets = index.nodes(); grows {
		l.regroup(o, move)
	}
	return true
}

// assignment decides which ranges fill the sets of a new layout.
type assignment struct {
	*layout
	index  *setIndex
	need   []int     // by set: the weight that it still lacks
	of     [][]int32 // by node: the sets of the new layout
	loose  []int32   // ranges that have to leave their sets
	placed [][]int32 // by range: its nodes in the new layout, once they are known
	moves  []assigned
}

type assigned struct{ i, to int32 }

// assign finds the ranges that leave their sets, and for each the set that takes the fewest copies to reach.
func (l *layout) assign(o *pool, index *setIndex, better []copyset.Set) *assignment {
	a := &assignment{layout: l, index: index, of: make([][]int32, len(l.ledger.nodes)), placed: make([][]int32, len(l.sets))}
	a.need = make([]int, len(index.sets)+len(better))
	var all []int32
	for _, s := range better {
		at := index.of(s.Nodes)
		a.need[at], all = s.Ranges, append(all, at)
		for _, n := range s.Nodes {
			a.of[n] = append(a.of[n], at)
		}
	}
	a.loosen(l.inRuns(o))
	// A set with a node that accepts no replicas can only take ranges from that node, so it chooses first.
	a.match(func(i int32) int32 { return a.nearest(i, 1, true) })
	for overlap := o.target; overlap > 0; overlap-- {
		a.match(func(i int32) int32 { return a.nearest(i, overlap, false) })
	}
	open := all
	a.match(func(i int32) int32 {
		for len(open) > 0 && a.need[open[0]] <= 0 {
			open = open[1:]
		}
		if at := slices.IndexFunc(open, func(s int32) bool { return a.takes(s, i) }); at >= 0 {
			return open[at]
		}
		return -1
	})
	if o.heaviest > 1 {
		a.placeRest(all)
	}
	return a
}

// loosen finds the ranges for which their set has no room. Those with a queued move are the first to leave,
// because redirecting them is free, and those that are changing or have just changed are the last. An anchored range
// stays even without room.
func (a *assignment) loosen(order []int32) {
	for rank := range 4 {
		for _, i := range order {
			own, stays := 2+b2i(a.queue.goals[i] != nil), a.survey.marks[i]&anchored != 0
			if stays {
				own = 0
			} else if a.survey.marks[i]&(learning|fresh|merging) != 0 {
				own = 1
			}
			switch set := a.sets[i]; {
			case own != rank:
			case a.lacks(set, i) || stays:
				a.need[set] -= a.survey.weight(i)
				a.placed[i] = a.index.sets[set].Nodes
			default:
				a.loose = append(a.loose, i)
			}
		}
	}
}

// match assigns each loose range to the set that find returns, unless that is -1.
func (a *assignment) match(find func(i int32) int32) {
	a.loose = slices.DeleteFunc(a.loose, func(i int32) bool {
		to := find(i)
		if to >= 0 {
			a.need[to] -= a.survey.weight(i)
			a.placed[i] = a.index.sets[to].Nodes
			a.moves = append(a.moves, assigned{i, to})
		}
		return to >= 0
	})
}

// nearest returns a set that can take range i and already has at least overlap of its replicas, or -1. If closed is
// set, one of these replicas must be on a node that accepts no new ones.
func (a *assignment) nearest(i int32, overlap int, closed bool) int32 {
	best, most := int32(-1), overlap-1
	for _, rep := range a.survey.replicasOf(i) {
		if closed && a.ledger.nodes[rep.node()].ineligible == "" {
			continue
		}
		for _, s := range a.of[rep.node()] {
			if !a.lacks(s, i) {
				continue
			}
			common := a.survey.replicasOn(i, a.index.sets[s].Nodes)
			better := common > most || common == most && best >= 0 && a.beside(i, s) > a.beside(i, best)
			if better && a.takes(s, i) {
				best, most = s, common
			}
		}
	}
	return best
}

// replicasOn returns how many of the nodes have a replica of range i.
func (s *survey) replicasOn(i int32, nodes []int32) (count int) {
	for _, n := range nodes {
		count += b2i(s.hasReplica(i, n))
	}
	return count
}

// beside returns how many nodes a set shares with the neighbors of range i, as far as they have their new sets.
func (a *assignment) beside(i, set int32) (common int) {
	for _, nodes := range a.placed[max(i-1, 0):min(int(i)+2, len(a.placed))] {
		common += copyset.Overlap(nodes, a.index.sets[set].Nodes)
	}
	return common
}

func (a *assignment) takes(set, i int32) bool {
	return a.lacks(set, i) && a.mayMove(i, a.index.sets[set].Nodes)
}

// lacks reports whether a set is closer to its new weight with range i than without it.
func (a *assignment) lacks(set, i int32) bool { return 2*a.need[set] >= a.survey.weight(i) }

func (l *layout) mayMove(i int32, nodes []int32) bool {
	return l.queue.admits(i, nodes, false) && !l.abandonsCopy(i, nodes)
}

// abandonsCopy reports whether moving range i to a set would drop its learner from a node that is nearly full, but not
// short of space. That copy may be what closed the node: without it the node would open, and the previous layout would
// be the better one again.
func (l *layout) abandonsCopy(i int32, nodes []int32) bool {
	return slices.ContainsFunc(l.survey.replicasOf(i), func(s replica) bool {
		n := &l.ledger.nodes[s.node()]
		return s.learner() && n.member() && l.ledger.lacksSpace(n) && !n.short && !slices.Contains(nodes, s.node())
	})
}
