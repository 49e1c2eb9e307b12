package balancer

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/internal/runs"
)

// Adjacent ranges share a copyset and a leader, so that the transactions, lists and watches of a prefix involve few
// nodes. Such ranges form a run. Balance takes precedence: the schedulers break as few runs as they can, and short runs
// are joined when nothing else is left to do.

// runMax is the most adjacent ranges that a new layout moves as a unit. Neighbors often have similar sizes and loads,
// so each copyset of a large cluster should get runs from all over the keyspace.
const runMax = 4 * runs.Long

// joinGainMin is the share of the boundaries between short runs that a round of joins must remove.
const joinGainMin = 1.0 / 3

const (
	// clearlyMore is the ratio from which two sizes or loads count as different.
	clearlyMore = 1.5
	// hotSizeMin is the share of a node's load from which a single range matters.
	hotSizeMin = 0.02
)

// aboveAverage reports whether a range has clearly more load than the average one.
func (l *ledger) aboveAverage(r *Range) bool {
	sizes := l.sizes(r)
	return sizes[byLoad] >= clearlyMore*sizes[byCount]
}

// apart reports whether a new layout separates a range from its neighbors: on an operator's request, or because one run of
// its kind would make its nodes hot.
func (l *layout) apart(r *Range) bool {
	sizes := l.ledger.sizes(r)
	return r.Scattered || l.ledger.aboveAverage(r) && runMax*(sizes[byLoad]-sizes[byCount]) >= l.set.HotTolerance
}

// inRuns returns a pool's ranges in the order in which they fill the sets of a new layout. Long runs come first, so a set
// that shrinks loses its shortest runs, and the end of one more. Ranges that should be apart are spaced evenly among the
// others, so that each set gets its share of them.
func (l *layout) inRuns(o *pool) []int32 {
	var together [][]int32
	var apart []int32
	for _, i := range o.ranges {
		r, last := &l.survey.ranges[i], len(together)-1
		switch {
		case l.apart(r):
			apart = append(apart, i)
		case last >= 0 && len(together[last]) < runMax && l.sets[together[last][0]] == l.sets[i]:
			together[last] = append(together[last], i)
		default:
			together = append(together, []int32{i})
		}
	}
	together, apart = shuffled(together), shuffled(apart)
	slices.SortStableFunc(together, func(a, b []int32) int { return cmp.Compare(len(b), len(a)) })
	bySet := make([]struct{ together, apart []int32 }, len(o.sets))
	for _, run := range together {
		s := &bySet[l.sets[run[0]]]
		s.together = append(s.together, run...)
	}
	for _, i := range apart {
		s := &bySet[l.sets[i]]
		s.apart = append(s.apart, i)
	}
	order := make([]int32, 0, len(o.ranges))
	for _, s := range bySet {
		from := 0
		for at, i := range s.apart {
			to := len(s.together) * at / len(s.apart)
			order, from = append(append(order, s.together[from:to]...), i), to
		}
		order = append(order, s.together[from:]...)
	}
	return order
}

// shuffled returns the elements in a fixed order, any stretch of which samples them evenly.
func shuffled[T any](s []T) []T {
	stride := len(s) * 618 / 1000
	for gcd(stride, len(s)) != 1 {
		stride++
	}
	out := make([]T, len(s))
	for i := range out {
		out[i] = s[i*stride%len(s)]
	}
	return out
}

func gcd(a, b int) int {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}

// neighborsOn returns how many of the two neighbors of range i will be on a set of sorted nodes.
func (q *moveQueue) neighborsOn(i int32, nodes []int32) (count int) {
	for _, j := range [...]int32{i - 1, i + 1} {
		var buf [8]int32
		count += b2i(j >= 0 && int(j) < len(q.goals) && slices.Equal(q.finalNodes(j, buf[:0]), nodes))
	}
	return count
}

// joinReplicas queues gradual moves that join short runs, if no other replica has to move, and the cluster has
// been undisturbed for a day. Load tends to return, and nodes are often replaced in series. Either would break runs again.
func (p *Planner) joinReplicas() {
	if p.set.Paused[Replicas] || len(p.survey.unsettled) > 0 || !p.queue.empty() ||
		p.c.Now-max(p.usage.trends.ReliefAt, p.usage.trends.ResizedAt) < p.set.day() ||
		slices.ContainsFunc(p.ledger.nodes, func(a account) bool { return a.condition == unreachable || a.Live && a.utilization() >= hotFrom }) {
		return
	}
	move := Move{Scheduler: Replicas, Reason: "keeps adjacent ranges together", Gradual: true, optional: true, joins: true}
	for _, o := range p.pools.all {
		if o.pairs == nil {
			continue
		}
		p.layout.join(o, move, runs.Problem{
			// Like a merge, this undoes what was done for load, which may only have paused.
			State: func(i int32) runs.State {
				if !p.survey.light(i) { // joins swap ranges one for one, and a large one is not worth the copy
					return runs.Fixed
				}
				return p.joinState(i, p.ranges[i].ChangedAt, p.set.MergeAfter)
			},
			Allows:  func(i, set int32) bool { return p.queue.admits(i, o.sets[set], false) },
			GainMin: joinGainMin,
		})
	}
}

func (q *moveQueue) empty() bool {
	return !slices.ContainsFunc(q.goals, func(g *goal) bool { return g != nil })
}

// startJoins begins a few of the waiting joins. A range is outside any copyset while it moves, which adds node pairs.
// Joins make room for one another, so they cannot wait for it. Instead, only those that lack the least may begin.
func (p *Planner) startJoins(waiting []int32) {
	if len(waiting) == 0 {
		return
	}
	left := max(p.ledger.usable/4, 1)
	for i := range p.queue.goals {
		left -= b2i(p.queue.isJoining(int32(i)))
	}
	if left <= 0 {
		return
	}
	byShortage := map[int][]int32{}
	for _, i := range waiting {
		shortage := p.queue.shortage(i)
		byShortage[shortage] = append(byShortage[shortage], i)
	}
	p.draft.by = Replicas
	for _, i := range byShortage[slices.Min(slices.Collect(maps.Keys(byShortage)))] {
		if left > 0 && !p.draft.full() {
			p.startMove(i)
			left -= b2i(p.survey.marks[i]&hasStep != 0)
		}
	}
}

// shortage returns the most headroom that a target of range i lacks.
func (q *moveQueue) shortage(i int32) (most int) {
	for _, n := range q.goals[i].nodes {
		if a := &q.ledger.nodes[n]; !a.hasRoom() && !q.survey.hasReplica(i, n) {
			most = max(most, a.added+1-a.headroom)
		}
	}
	return most
}

// isJoining reports whether range i has begun a move that joins runs.
func (q *moveQueue) isJoining(i int32) bool {
	return q.goals[i] != nil && q.goals[i].joins && q.survey.marks[i]&(fresh|learning) != 0
}

// regroup joins runs among the ranges that a scale-out moves, where that copies next to no more data. Otherwise nodes
// that join sequentially would cut them into ever shorter pieces.
func (l *layout) regroup(o *pool, move Move) {
	s := l.survey
	l.join(o, move, runs.Problem{
		State: func(i int32) runs.State {
			r, moving := &s.ranges[i], l.queue.goals[i] != nil || s.marks[i]&fresh != 0
			if !moving || l.apart(r) || !s.light(i) || s.marks[i]&(misreplicated|anchored) != 0 || l.queue.freesSpace(i) {
				return runs.Fixed
			}
			return runs.Free
		},
		Allows: func(i, set int32) bool {
			nodes := o.sets[set]
			cheap := s.copyBytes(&s.ranges[i]) < tinyBytes || s.replicasOn(i, nodes) >= s.replicasOn(i, o.sets[l.sets[i]])
			return cheap && l.mayMove(i, nodes)
		},
	})
}

// join completes a problem with the ranges and copysets of a pool, and queues its moves.
func (l *layout) join(o *pool, move Move, problem runs.Problem) {
	problem.Ranges, problem.Places, problem.Nodes = o.ranges, l.sets, o.sets
	perReplica := func(r *Range) float64 { return r.followerWork() + (r.peakWork()-r.followerWork())/float64(o.target) }
	problem.Measures = []runs.Measure{l.bytesOf(o), l.usage.forJoins(perReplica)}
	for _, m := range problem.Join(math.MaxInt) {
		l.sets[m.Range] = m.Place
		l.queue.redirect(m.Range, l.ledger.newGoal(move, o.sets[m.Place]))
	}
}

// joinState says whether range i may join a run. It has to wait after a split, and after it has moved.
func (p *Planner) joinState(i int32, movedAt, wait time.Duration) runs.State {
	switch r := &p.ranges[i]; {
	case r.Scattered || r.Pinned || p.ledger.heavy(r) || r.peakWork() >= hotSizeMin*p.usage.trends.UsualLoad:
		return runs.Fixed
	case p.survey.marks[i]&^(fresh|keptSmall) != 0 || p.queue.goals[i] != nil || r.Unmeasured || p.c.Now-max(movedAt, r.SplitAt) < wait:
		return runs.Cooling
	}
	return runs.Free
}

// bytesOf returns the bytes of a pool's nodes as exchanges see them.
func (l *layout) bytesOf(o *pool) runs.Measure {
	nodes, size := len(o.quota), func(i int32) float64 { return l.ledger.sizes(&l.survey.ranges[i])[byBytes] }
	m := runs.Measure{Levels: make([]float64, nodes), Weights: make([]float64, nodes), Size: size, Tolerance: l.ledger.bytesTolerance()}
	for n := range int32(nodes) {
		if o.quota[n] > 0 {
			m.Levels[n], m.Weights[n] = l.ledger.bytesLevel(n), l.ledger.weight(n)
		}
	}
	return m
}

// forJoins returns the utilization of the nodes, to which each range adds some work. Joins may skew it until a node is
// nearly strained, or in a busy cluster as far as relief tolerates.
func (u *usage) forJoins(work func(r *Range) float64) runs.Measure {
	return runs.Measure{
		Levels: u.present, Weights: u.scale, Size: func(i int32) float64 { return work(&u.survey.ranges[i]) },
		Tolerance: max(strainedFrom-u.mean, u.ledger.set.LeaderTolerance*u.mean/2),
	}
}

// joinLeaders plans up to limit transfers that join short runs of leaders. home is the node on which leaders are
// colocated, or -1.
func (p *Planner) joinLeaders(home int32, limit int) {
	problem := runs.Problem{
		Places: p.survey.leaders, GainMin: joinGainMin,
		Allows: func(i, n int32) bool { return p.leadsAsWell(i, n) && p.usage.mayLeadMore(i, n) },
		State:  func(i int32) runs.State { return p.joinState(i, p.ranges[i].LeaderSince, leaderStay) },
	}
	for n := range int32(len(p.ledger.nodes)) {
		problem.Nodes = append(problem.Nodes, []int32{n})
	}
	for i := range int32(len(p.ranges)) {
		if p.survey.leaders[i] >= 0 && p.survey.marks[i]&sequencer == 0 && !p.survey.hasReplica(i, home) {
			problem.Ranges = append(problem.Ranges, i)
		}
	}
	problem.Measures = []runs.Measure{p.usage.forJoins(func(r *Range) float64 { return r.peakWork() - r.followerWork() })}
	for _, move := range problem.Join(limit / 2) {
		p.transfer(move.Range, move.Place, "gives adjacent ranges the same leader")
	}
}

// leadsAsWell reports whether node n could lead range i, and neither a zone nor a rule sets it apart from the leader.
func (p *Planner) leadsAsWell(i, n int32) bool {
	r, from, to := &p.ranges[i], &p.ledger.nodes[p.survey.leaders[i]], &p.ledger.nodes[n]
	if !p.survey.hasReplica(i, n) || !to.MayLead() || to.Unsettled || !p.ledger.caughtUp(r, n) {
		return false
	}
	preference := p.set.Rules.Of(r.Desc)
	return (!p.set.confined() || from.preferred == to.preferred) && preference.Prefers(from.Labels) == preference.Prefers(to.Labels)
}

// leaderBeside returns the leader of a neighbor of range i, if it should take over that range for balance, or -1. It
// does until it has its share among the range's nodes, although another of them may lead less.
func (p *Planner) leaderBeside(i int32) int32 {
	r, mean := &p.ranges[i], 0.0
	if r.Scattered || p.ledger.aboveAverage(r) {
		return -1
	}
	for _, s := range p.survey.replicasOf(i) {
		mean += p.ledger.leaderLevel(s.node()) / float64(len(p.survey.replicasOf(i)))
	}
	for _, j := range [...]int32{max(i-1, 0), min(i+1, int32(len(p.ranges)-1))} {
		n, step := p.survey.leaders[j], p.ranges[j].Doing
		if steps := p.draft.plan.Steps; len(steps) > 0 && steps[len(steps)-1].Range == p.ranges[j].Desc.ID {
			step = &steps[len(steps)-1]
		}
		if step != nil && step.Kind == TransferLeader {
			n = p.ledger.node(step.Node)
		}
		if n >= 0 && p.evensLeaders(i, n) && p.leadsAsWell(i, n) &&
			p.ledger.leaderLevel(n)+p.ledger.leaderLevelOf(r)/2 < mean {
			return n
		}
	}
	return -1
}
