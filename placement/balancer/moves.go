package balancer

import (
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Move is the decision that a range belongs on other nodes. It waits until its nodes have free snapshot slots, and then
// replaces the replicas one at a time. Ranges may share a Move, so it must not be modified.
type Move struct {
	// To are the nodes of the range's voters after the move.
	To []ids.NodeID
	// Scheduler is the scheduler that queued the move. Reason is why.
	Scheduler, Reason string
	// Gradual moves are not urgent. They use only nodes that send and receive no other snapshot.
	Gradual bool

	// forcedOff is set if the move breaks a rule or reduces spread. It is the node whose lack of space justifies that.
	forcedOff ids.NodeID
	// optional moves only tidy up: they even out bytes, reduce node pairs, or join runs. joins is set for the last.
	optional, joins bool
	// linked is set if the move was queued for a linked range.
	linked bool
	// absent has the lost nodes that could still return when the layout of this move was computed.
	absent []ids.NodeID
}

// The limits of the placement leader, which a simulation has to share.
const (
	// AdvanceEvery is the time between two calls of Advance. Nodes report as often while replicas are changing.
	AdvanceEvery = 200 * time.Millisecond
	// StepsPerNode bounds the steps in flight for the ranges that one node leads.
	StepsPerNode = 64
)

// goal is a move with the sorted indexes of its nodes.
type goal struct {
	*Move
	nodes []int32
}

func (l *ledger) newGoal(m Move, nodes []int32) *goal {
	for _, n := range nodes {
		m.To = append(m.To, l.nodes[n].ID)
	}
	return &goal{&m, slices.Clone(nodes)}
}

func (g *goal) has(n int32) bool { return slices.Contains(g.nodes, n) }

// moveQueue has the moves that are queued or in flight. It counts each in the ledger as if it were complete.
type moveQueue struct {
	set    *Settings
	ledger *ledger
	survey *survey

	goals []*goal // by range: its move, or nil
	// outgoing has the replica that leaves each range with one too many, unless it has a move.
	outgoing map[int32]int32
}

// groupOf returns the replicas and the queued move of a range. The result is valid until the next call.
func (q *moveQueue) groupOf(i int32) *group {
	g := q.survey.classify(i)
	g.goal = q.goals[i]
	return g
}

// resume resets the queue to the moves of the last plan that are unfinished and still possible.
func (q *moveQueue) resume(moves map[ids.RangeID]*Move, set *Settings, l *ledger, s *survey) {
	*q = moveQueue{set: set, ledger: l, survey: s, goals: resize(q.goals, len(s.ranges)), outgoing: map[int32]int32{}}
	clear(q.goals)
	if len(moves) == 0 {
		return
	}
	known := map[*Move]*goal{}
	for at := range q.survey.ranges {
		i, m := int32(at), moves[q.survey.ranges[at].Desc.ID]
		if m == nil || q.survey.ranges[i].Pinned || s.marks[i]&cramped != 0 || q.set.Paused[m.Scheduler] && s.marks[i]&learning == 0 {
			continue
		}
		if slices.ContainsFunc(m.absent, l.isHealthy) && s.marks[i]&(learning|busy) == 0 {
			continue // it belongs to a layout without a node that is back, which still has most of its replicas
		}
		forBalance := m.Scheduler == Replicas || m.Scheduler == Hot
		if forBalance && !m.linked && s.marks[i]&(linked|learning|busy) == linked {
			continue // it was queued before the range was found to be linked
		}
		g := known[m]
		if g == nil {
			g = &goal{Move: m}
			for _, id := range m.To {
				g.nodes = append(g.nodes, q.ledger.node(id))
			}
			slices.Sort(g.nodes)
			known[m] = g
		}
		if q.ledger.stillForced(m) && q.accepts(i, g.nodes, true) || s.pools[i].hasChoice() && q.admits(i, g.nodes, true) {
			q.setGoal(i, g)
		}
	}
}

// accepts reports whether a set of nodes can hold range i. If patient is set, it may include unreachable nodes.
func (q *moveQueue) accepts(i int32, nodes []int32, patient bool) bool {
	for _, n := range nodes {
		a := &q.ledger.nodes[n]
		if !a.member() || a.ineligible != "" && !q.survey.hasReplica(i, n) && !(patient && a.condition == unreachable) {
			return false
		}
		if q.survey.excludes(i, n) && !q.survey.hasReplica(i, n) { // a forced move may be older than the rule
			return false
		}
		if q.sheds(i, n) || !q.survey.fits(i, n) && !q.survey.hasReplica(i, n) {
			return false
		}
	}
	return len(nodes) == q.survey.pools[i].target
}

// admits is like accepts, but also requires that the range's rule allows the nodes, and that they spread it across
// failure domains at least as well as now.
func (q *moveQueue) admits(i int32, nodes []int32, patient bool) bool {
	o := q.survey.pools[i]
	if o.misplaced(nodes) > 0 || !q.accepts(i, nodes, patient) {
		return false
	}
	var buf [8]int32
	voters := buf[:0]
	for _, s := range q.survey.replicasOf(i) {
		if !s.learner() && q.ledger.nodes[s.node()].member() {
			voters = append(voters, s.node())
		}
	}
	closes := func(n int32) bool { return q.survey.closesNeedlessly(i, voters, nodes, n, 0) }
	return len(voters) < o.target || o.cost(nodes) <= o.cost(voters) && !slices.ContainsFunc(nodes, closes)
}

// finalNodes appends the sorted nodes on which range i will be when everything that is planned for it is done.
func (q *moveQueue) finalNodes(i int32, nodes []int32) []int32 {
	s := q.survey
	if g := q.goals[i]; g != nil {
		return append(nodes, g.nodes...)
	}
	for _, rep := range q.survey.replicasOf(i) {
		n := rep.node()
		if s.marks[i]&(learning|misreplicated|busy) != 0 {
			out, ok := q.outgoing[i]
			if desc, _ := q.survey.ranges[i].Desc.On(q.ledger.nodes[n].ID); desc.Leaving || ok && out == n {
				continue
			}
		}
		nodes = append(nodes, n)
	}
	slices.Sort(nodes)
	return nodes
}

// setGoal gives range i a move, and counts it as done. A move to where the range is cancels the previous one.
func (q *moveQueue) setGoal(i int32, g *goal) {
	var buf [8]int32
	q.reserve(i, 1)
	for _, n := range q.finalNodes(i, buf[:0]) {
		q.ledger.hold(n, &q.survey.ranges[i], -1)
	}
	for _, n := range g.nodes {
		q.ledger.hold(n, &q.survey.ranges[i], 1)
	}
	q.goals[i] = g
	delete(q.outgoing, i)
	if replicas := q.survey.replicasOf(i); len(replicas) == len(g.nodes) &&
		!slices.ContainsFunc(replicas, func(s replica) bool { return s.learner() || !g.has(s.node()) }) {
		q.goals[i] = nil
	}
	q.reserve(i, -1)
}

// redirect is like setGoal, but also updates the copyset counts of the range's pool.
func (q *moveQueue) redirect(i int32, g *goal) {
	var buf [8]int32
	q.survey.pools[i].count(q.finalNodes(i, buf[:0]), -q.survey.weight(i))
	q.survey.pools[i].count(g.nodes, q.survey.weight(i))
	q.setGoal(i, g)
}

// reserve counts the queued move of range i in the nodes' headroom: it adds sign for the nodes that the range is on,
// and subtracts it for those that it moves to. It skips a range that cannot move now, so that it does not hold up
// others.
func (q *moveQueue) reserve(i int32, sign int) {
	g, replicas := q.goals[i], q.survey.replicasOf(i)
	if g == nil || q.survey.marks[i]&leaderless != 0 {
		return
	}
	for _, s := range replicas {
		if q.ledger.nodes[s.node()].condition == unreachable {
			return
		}
	}
	if slices.ContainsFunc(g.nodes, func(n int32) bool { return q.ledger.nodes[n].condition == unreachable }) {
		return
	}
	for _, s := range replicas {
		q.ledger.nodes[s.node()].headroom += sign
	}
	for _, n := range g.nodes {
		q.ledger.nodes[n].headroom -= sign
	}
}

// nextTarget returns the node of its move that should get a range's next replica, or -1 if none can. The range
// must not pass through a worse spread across failure domains. Nodes that can take the replica now come first.
func (q *moveQueue) nextTarget(g *group) int32 {
	best, bestRank := int32(-1), 0
	for _, n := range g.goal.nodes {
		a := &q.ledger.nodes[n]
		if a.ineligible != "" || q.survey.hasReplica(g.i, n) {
			continue
		}
		rank := 4*b2i(a.hasRoom()) + 2*b2i(q.survey.canCopy(g.i, n))
		if len(g.stay) < g.target {
			others := slices.Concat(g.stay, g.learners)
			if g.pool.cost(append(others, n)) > g.pool.cost(others)+g.pool.find(others).cost {
				continue
			}
		} else if out := q.departing(g, n); out == n {
			continue
		} else {
			rank += b2i(q.departure(g, out) > 0)
		}
		if best < 0 || rank > bestRank || rank == bestRank && a.in < q.ledger.nodes[best].in {
			best, bestRank = n, rank
		}
	}
	return best
}

// departing returns the voter that a learner replaces as part of the range's queued move, or the learner itself if it
// is not part of that move. Without a learner (-1), it returns the surplus voter to remove.
func (q *moveQueue) departing(g *group, learner int32) int32 {
	if learner >= 0 && !g.goal.has(learner) {
		return learner
	}
	out, least := learner, g.pool.cost(g.voters)
	if g.goal.forcedOff != 0 {
		least = math.MaxUint64
	}
	for _, v := range g.voters {
		if g.goal.has(v) || learner >= 0 && g.detour(&q.ledger.places, v, learner) {
			continue
		}
		var cost uint64
		if learner >= 0 {
			cost = g.pool.costInstead(g.voters, v, learner)
		} else {
			cost = g.pool.cost(g.others(v))
		}
		if cost < least || cost == least && (out == learner || q.departure(g, v) > q.departure(g, out)) {
			out, least = v, cost
		}
	}
	return out
}

// detour reports whether replacing a voter would spread a range across failure domains worse than both its current and
// its final nodes do. The pool's cost alone would allow that if a rule excludes the voter's node.
func (g *group) detour(t *places, out, in int32) bool {
	return g.pool.bars(out) && t.cost(append(g.others(out), in)) > max(t.cost(g.voters), t.cost(g.goal.nodes))
}

// departure ranks the voters that a move replaces: the highest goes first. The leader is the last, so that its
// leadership moves only once. But the node on which leaders are colocated is the first, or it would send every
// snapshot of the cluster.
func (q *moveQueue) departure(g *group, voter int32) int {
	if q.set.LeaderPolicy == LeadersGathered && q.ledger.nodes[voter].ID == q.set.Home && g.r.Bytes >= tinyBytes {
		return 2
	}
	// So is a node that its other ranges saturate. This one does not count, or its leadership would bounce.
	a := &q.ledger.nodes[voter]
	others := a.ledLoad - float64(b2i(voter == g.leader))*g.r.load()
	return 2*b2i(a.utilization() >= saturatedFrom && others > sharesMin*q.ledger.ledLoadMean) + b2i(voter != g.leader)
}

// startMoves adds the next learner of as many moves as the nodes have slots for. Those of hot ranges and off full
// disks come first. Then come those that are half done, because the range is outside any copyset meanwhile.
func (p *Planner) startMoves() {
	s := &p.survey
	p.draft.steps, p.draft.waits = 0, 0
	var joins []int32
	for rank := range 3 {
		for at, g := range p.queue.goals {
			if i := int32(at); g != nil && p.queue.urgency(i) == rank && !p.draft.full() && !p.holdsBack(i) &&
				s.marks[i]&(hasStep|busy|learning|misreplicated|leaderless) == 0 {
				p.draft.by = g.Scheduler
				if !g.joins || p.queue.isJoining(i) {
					p.startMove(i)
				} else {
					joins = append(joins, i)
				}
			}
		}
	}
	p.startJoins(joins)
}

func (q *moveQueue) urgency(i int32) int {
	if q.goals[i].Scheduler == Hot || q.freesSpace(i) {
		return 0
	}
	return 1 + b2i(q.survey.marks[i]&fresh == 0)
}

func (p *Planner) startMove(i int32) {
	if p.queue.goals[i].Scheduler == Replicas && p.survey.repairing && !p.queue.freesSpace(i) {
		return // repairs get the bandwidth, and the lost node may still return
	}
	from, gradual := &p.ledger.nodes[p.survey.leaders[i]], p.queue.goals[i].Gradual
	if from.out >= p.survey.copiesMax(i) || gradual && from.out > 0 || p.draft.plan.repairing[from.ID] {
		return
	}
	g := p.queue.groupOf(i)
	to := p.queue.nextTarget(g)
	room := to >= 0 && (p.ledger.nodes[to].hasRoom() || p.queue.goals[i].joins) // see startJoins
	if room && p.survey.canCopy(i, to) && !(gradual && p.ledger.nodes[to].in > 0) &&
		!p.survey.closesNeedlessly(i, g.voters, g.goal.nodes, to, p.ledger.nodes[to].reserved) &&
		!p.draft.plan.repairing[p.ledger.nodes[to].ID] {
		p.addLearner(i, to, p.ledger.describeMove(g.goal))
	}
}

func (l *ledger) describeMove(g *goal) string {
	return "moving to " + l.titles(g.nodes) + ", which " + g.Reason
}

func (l *ledger) titles(nodes []int32) string {
	names := make([]string, len(nodes))
	for i, n := range nodes {
		names[i] = l.nodes[n].title()
	}
	return strings.Join(names, ", ")
}

// activeMax limits the queued moves per node that Plan.Active lists. A range that is not tiny counts eight times. That
// is enough to keep the node busy until the next plan.
const activeMax = 256

// list adds the moves to the plan, and selects the ranges for Advance.
func (q *moveQueue) list(plan *Plan) {
	s := q.survey
	active := make([]bool, len(q.survey.ranges))
	sending, receiving := make([]int, len(q.ledger.nodes)), make([]int, len(q.ledger.nodes))
	limit := max(activeMax, 16*q.set.MovesPerNode)
	consider := func(i int32) {
		if q.goals[i] == nil || s.leaders[i] < 0 || active[i] || sending[s.leaders[i]] >= limit {
			return
		}
		cost := 1 + 7*b2i(q.survey.ranges[i].Bytes >= tinyBytes)
		for _, n := range q.goals[i].nodes {
			if !active[i] && receiving[n] < limit && !q.survey.hasReplica(i, n) {
				active[i] = true
				receiving[n] += cost
				sending[s.leaders[i]] += cost
			}
		}
	}
	for _, i := range s.unsettled {
		consider(i)
	}
	clear(sending) // repairs may have to wait for other moves to make room
	clear(receiving)
	for rank := range 3 {
		for i, g := range q.goals {
			if g != nil && q.urgency(int32(i)) == rank {
				consider(int32(i))
			}
		}
	}
	for i, g := range q.goals {
		if g != nil {
			if plan.Moves == nil {
				plan.Moves = map[ids.RangeID]*Move{}
			}
			plan.Moves[q.survey.ranges[i].Desc.ID] = g.Move
		}
	}
	if plan.Moves == nil {
		return
	}
	for i, f := range s.marks {
		if active[i] || f&(learning|hasStep) != 0 || q.goals[i] != nil && f&busy != 0 {
			plan.Active = append(plan.Active, q.survey.ranges[i].Desc.ID)
			q.reserve(int32(i), 1)
		}
	}
	plan.headroom = make(map[ids.NodeID]int, len(q.ledger.nodes))
	for n := range q.ledger.nodes {
		plan.headroom[q.ledger.nodes[n].ID] = q.ledger.nodes[n].headroom
	}
}

// Advance returns the next steps of the last plan's moves, so that they need not wait for the next plan. The
// cluster has all nodes, but only those ranges that the plan lists as active. So the cost does not depend on the
// number of ranges.
func (p *Planner) Advance(c *Cluster, last *Plan) []Step {
	p.prepare(c)
	for n := range p.ledger.nodes {
		p.ledger.nodes[n].headroom += last.headroom[p.ledger.nodes[n].ID]
	}
	for i, g := range p.queue.goals {
		// A range that has outgrown its limit is split before its next copy, which may then be needed for only one half.
		r := &p.ranges[i]
		outgrown := r.SplitKey != nil && p.ledger.tooLarge(r) && !p.set.Paused[SplitRanges] && p.survey.marks[i]&(learning|misreplicated) == 0
		if g == nil || outgrown || last.Divide[r.Desc.ID] > 0 || g.joins && !p.queue.isJoining(int32(i)) && p.queue.shortage(int32(i)) > 0 {
			p.survey.marks[i] |= hasStep // leave it to the next full plan: its next step depends on what all nodes hold
		}
	}
	p.partial = true
	maps.Copy(p.draft.plan.repairing, last.repairing)
	p.draft.plan.HotSince, p.draft.plan.awaitsRelief = last.HotSince, last.awaitsRelief
	for _, s := range schedulers {
		if s.name == Finish || s.name == Repair || s.name == Decommission {
			p.run(s.name, s.run)
		}
	}
	p.startMoves()
	return p.draft.plan.Steps
}

// leaver returns the replica that leaves a range with a learner, or with a surplus voter if learner is -1.
func (q *moveQueue) leaver(g *group, learner int32) int32 {
	if g.goal != nil {
		return q.departing(g, learner)
	}
	return q.outgoing[g.i]
}

// predictRemovals finds the replicas that will be removed and counts them as gone. Otherwise rebalancing would plan the
// same moves again.
//
// It replays the moves one by one, as if none had begun. Otherwise a node that gets many replicas would look
// too full for the first of them.
func (q *moveQueue) predictRemovals() {
	surplus := func(do func(g *group)) {
		for _, i := range q.survey.unsettled {
			g := q.groupOf(i)
			if g.goal == nil && len(g.lost)+len(g.leave) == 0 && len(g.voters) >= g.target &&
				len(g.voters)+len(g.learners) > g.target {
				do(g)
			}
		}
	}
	surplus(func(g *group) {
		for _, l := range g.learners {
			q.survey.countReplica(g.i, l, -1)
		}
	})
	surplus(func(g *group) {
		for _, l := range g.learners {
			q.survey.countReplica(g.i, l, 1)
		}
		var out int32
		if len(g.voters) > g.target {
			out = q.survey.surplus(g)
		} else {
			out = q.survey.voterToReplace(g.i, g.voters, g.learners[0])
		}
		q.outgoing[g.i] = out
		q.survey.countReplica(g.i, out, -1)
	})
}
