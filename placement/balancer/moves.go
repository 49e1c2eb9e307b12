package balancer

import (
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Move is the decision that a range belongs on other nodes. It waits until its nodes have free snapshot slots, and
// then replaces one replica after the other. Ranges may share a Move, so it must not be modified.
type Move struct {
	// To are the nodes of the range's voters after the move.
	To []ids.NodeID
	// Scheduler is the scheduler that queued the move. Reason is why.
	Scheduler, Reason string
	// Gradual moves are not urgent. They use only nodes that send and receive no other snapshot.
	Gradual bool

	// forcedOff is set if the move breaks a rule or reduces spread. It is the node whose lack of space justifies that.
	forcedOff ids.NodeID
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

func (p *Planner) newGoal(m Move, nodes []int32) *goal {
	for _, n := range nodes {
		m.To = append(m.To, p.nodes[n].ID)
	}
	return &goal{&m, slices.Clone(nodes)}
}

func (g *goal) has(n int32) bool { return slices.Contains(g.nodes, n) }

// resumeMoves takes over the moves of the last plan that are unfinished and still possible.
func (p *Planner) resumeMoves() {
	s := &p.survey
	s.goals = resize(s.goals, len(p.ranges))
	clear(s.goals)
	if len(p.c.Moves) == 0 {
		return
	}
	known := map[*Move]*goal{}
	for at := range p.ranges {
		i, m := int32(at), p.c.Moves[p.ranges[at].Desc.ID]
		if m == nil || p.ranges[i].Pinned || p.set.Paused[m.Scheduler] && s.marks[i]&learning == 0 {
			continue
		}
		g := known[m]
		if g == nil {
			g = &goal{Move: m}
			for _, id := range m.To {
				g.nodes = append(g.nodes, p.node(id))
			}
			slices.Sort(g.nodes)
			known[m] = g
		}
		if p.stillForced(m) && p.accepts(i, g.nodes, true) || s.pools[i].hasChoice() && p.admits(i, g.nodes, true) {
			p.setGoal(i, g)
		}
	}
}

// accepts reports whether a set of nodes can hold range i. If patient is set, it may wait for an unreachable one.
func (p *Planner) accepts(i int32, nodes []int32, patient bool) bool {
	for _, n := range nodes {
		a := &p.nodes[n]
		if !a.member() || a.refuses != "" && !p.seated(i, n) && !(patient && a.condition == away) {
			return false
		}
		if p.sheds(i, n) || !p.fits(i, n, 1) && !p.seated(i, n) {
			return false
		}
	}
	return len(nodes) == p.survey.pools[i].target
}

// admits is accepts for nodes that the range's rule allows, and that spread it no worse than now.
func (p *Planner) admits(i int32, nodes []int32, patient bool) bool {
	o := p.survey.pools[i]
	if o.misplaced(nodes) > 0 || !p.accepts(i, nodes, patient) {
		return false
	}
	var buf [8]int32
	voters := buf[:0]
	for _, s := range p.seatsOf(i) {
		if !s.learner() && p.nodes[s.node()].member() {
			voters = append(voters, s.node())
		}
	}
	return len(voters) < o.target || o.cost(nodes) <= o.cost(voters)
}

// seated reports whether range i has a replica on a node.
func (p *Planner) seated(i, n int32) bool {
	return slices.ContainsFunc(p.seatsOf(i), func(s seat) bool { return s.node() == n })
}

// home appends the sorted nodes on which range i will be when everything that is planned for it is done.
func (p *Planner) home(i int32, nodes []int32) []int32 {
	s := &p.survey
	if g := s.goals[i]; g != nil {
		return append(nodes, g.nodes...)
	}
	for _, seat := range p.seatsOf(i) {
		n := seat.node()
		if s.marks[i]&(learning|unsound|busy) != 0 {
			out, ok := s.outgoing[i]
			if rep, _ := p.ranges[i].Desc.On(p.nodes[n].ID); rep.Leaving || ok && out == n {
				continue
			}
		}
		nodes = append(nodes, n)
	}
	slices.Sort(nodes)
	return nodes
}

// setGoal gives range i a move, and counts it as done. A move to where the range is cancels the previous one.
func (p *Planner) setGoal(i int32, g *goal) {
	var buf [8]int32
	p.reserve(i, 1)
	for _, n := range p.home(i, buf[:0]) {
		p.hold(n, &p.ranges[i], -1)
	}
	for _, n := range g.nodes {
		p.hold(n, &p.ranges[i], 1)
	}
	p.survey.goals[i] = g
	delete(p.survey.outgoing, i)
	if seats := p.seatsOf(i); len(seats) == len(g.nodes) &&
		!slices.ContainsFunc(seats, func(s seat) bool { return s.learner() || !g.has(s.node()) }) {
		p.survey.goals[i] = nil
	}
	p.reserve(i, -1)
}

// redirect is setGoal for a range that is counted in a copyset.
func (p *Planner) redirect(i int32, g *goal) {
	var buf [8]int32
	p.survey.pools[i].count(p.home(i, buf[:0]), -1)
	p.survey.pools[i].count(g.nodes, 1)
	p.setGoal(i, g)
}

// reserve changes the headroom of the nodes that range i is about to leave by sign, and of those that it is about
// to join by the opposite. A range that cannot move now must not hold up others, so it does not count.
func (p *Planner) reserve(i int32, sign int) {
	g, seats := p.survey.goals[i], p.seatsOf(i)
	if g == nil || p.survey.marks[i]&leaderless != 0 {
		return
	}
	for _, s := range seats {
		if p.nodes[s.node()].condition == away {
			return
		}
	}
	if slices.ContainsFunc(g.nodes, func(n int32) bool { return p.nodes[n].condition == away }) {
		return
	}
	for _, s := range seats {
		p.nodes[s.node()].headroom += sign
	}
	for _, n := range g.nodes {
		p.nodes[n].headroom -= sign
	}
}

// nextStop returns the node of its move that should get a range's next replica, or -1 if none can. The range
// must not pass through a worse spread across failure domains. Nodes that can take the replica now come first.
func (p *Planner) nextStop(g *group) int32 {
	best, bestRank := int32(-1), 0
	for _, n := range g.goal.nodes {
		a := &p.nodes[n]
		if a.refuses != "" || p.seated(g.i, n) {
			continue
		}
		rank := 4*b2i(a.hasRoom()) + 2*b2i(p.seeds(g.i, n))
		if len(g.stay) < g.target {
			others := slices.Concat(g.stay, g.learners)
			if g.pool.cost(append(others, n)) > g.pool.cost(others)+g.pool.find(others).cost {
				continue
			}
		} else if out := p.departing(g, n); out == n {
			continue
		} else {
			rank += b2i(p.departure(g, out) > 0)
		}
		if best < 0 || rank > bestRank || rank == bestRank && a.in < p.nodes[best].in {
			best, bestRank = n, rank
		}
	}
	return best
}

// departing returns the voter that a learner replaces on the way to a range's goal, or the learner if it does not
// lead there. Without a learner (-1), it returns the surplus voter to remove.
func (p *Planner) departing(g *group, learner int32) int32 {
	if learner >= 0 && !g.goal.has(learner) {
		return learner
	}
	out, least := learner, g.pool.cost(g.voters)
	if g.goal.forcedOff != 0 {
		least = math.MaxUint64
	}
	for _, v := range g.voters {
		if g.goal.has(v) || learner >= 0 && g.detour(&p.places, v, learner) {
			continue
		}
		var cost uint64
		if learner >= 0 {
			cost = g.pool.costInstead(g.voters, v, learner)
		} else {
			cost = g.pool.cost(g.others(v))
		}
		if cost < least || cost == least && (out == learner || p.departure(g, v) > p.departure(g, out)) {
			out, least = v, cost
		}
	}
	return out
}

// detour reports whether replacing a voter spreads a range worse than both its voters and its goal do. The pool's
// cost alone would allow that if the voter is barred.
func (g *group) detour(t *places, out, in int32) bool {
	return g.pool.bars(out) && t.cost(append(g.others(out), in)) > max(t.cost(g.voters), t.cost(g.goal.nodes))
}

// departure ranks the voters that a move replaces: the highest goes first. The leader is the last, so that its
// leadership moves only once. But the node on which leaders are colocated is the first, or it would send every
// snapshot of the cluster.
func (p *Planner) departure(g *group, voter int32) int {
	if p.set.LeaderPolicy == LeadersGathered && p.nodes[voter].ID == p.set.Home && g.r.Bytes >= tinyBytes {
		return 2
	}
	return b2i(voter != g.leader)
}

// startMoves adds the next learner of as many moves as the nodes have slots for. Those of hot ranges and off full
// disks come first. Then come those that are half done, because the range is outside any copyset meanwhile.
func (p *Planner) startMoves() {
	s := &p.survey
	p.steps, p.waits = 0, 0
	for rank := range 3 {
		for at, g := range s.goals {
			if i := int32(at); g != nil && p.urgency(i) == rank && !p.full() &&
				s.marks[i]&(taken|busy|learning|unsound|leaderless) == 0 {
				p.by = g.Scheduler
				p.startMove(i)
			}
		}
	}
}

func (p *Planner) urgency(i int32) int {
	if p.survey.goals[i].Scheduler == Hot || p.freesSpace(i) {
		return 0
	}
	return 1 + b2i(p.survey.marks[i]&fresh == 0)
}

func (p *Planner) startMove(i int32) {
	from, gradual := &p.nodes[p.survey.leaders[i]], p.survey.goals[i].Gradual
	if from.out >= p.copiesMax(i) || gradual && from.out > 0 || p.plan.repairing[from.ID] {
		return
	}
	g := p.groupOf(i)
	to := p.nextStop(g)
	if to >= 0 && p.nodes[to].hasRoom() && p.seeds(i, to) && !(gradual && p.nodes[to].in > 0) &&
		p.fits(i, to, p.nodes[to].in+1) && !p.plan.repairing[p.nodes[to].ID] {
		p.addLearner(i, to, p.whereTo(g.goal))
	}
}

// whereTo describes a move.
func (p *Planner) whereTo(g *goal) string {
	names := make([]string, len(g.nodes))
	for i, n := range g.nodes {
		names[i] = p.nodes[n].title()
	}
	return "moving to " + strings.Join(names, ", ") + ", which " + g.Reason
}

// A node has up to activeMax queued moves of tiny ranges among the active ones, or an eighth as many of other
// ranges. That keeps it busy until the next plan.
const activeMax = 256

// listMoves adds the moves to the plan, and selects the ranges for Advance.
func (p *Planner) listMoves() {
	s, plan := &p.survey, p.plan
	active := make([]bool, len(p.ranges))
	sending, receiving := make([]int, len(p.nodes)), make([]int, len(p.nodes))
	limit := max(activeMax, 16*p.set.MovesPerNode)
	consider := func(i int32) {
		if s.goals[i] == nil || s.leaders[i] < 0 || active[i] || sending[s.leaders[i]] >= limit {
			return
		}
		cost := 1 + 7*b2i(p.ranges[i].Bytes >= tinyBytes)
		for _, n := range s.goals[i].nodes {
			if !active[i] && receiving[n] < limit && !p.seated(i, n) {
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
		for i, g := range s.goals {
			if g != nil && p.urgency(int32(i)) == rank {
				consider(int32(i))
			}
		}
	}
	for i, g := range s.goals {
		if g != nil {
			if plan.Moves == nil {
				plan.Moves = make(map[ids.RangeID]*Move, len(p.c.Moves))
			}
			plan.Moves[p.ranges[i].Desc.ID] = g.Move
		}
	}
	if plan.Moves == nil {
		return
	}
	for i, f := range s.marks {
		if active[i] || f&(learning|taken) != 0 || s.goals[i] != nil && f&busy != 0 {
			plan.Active = append(plan.Active, p.ranges[i].Desc.ID)
			p.reserve(int32(i), 1)
		}
	}
	plan.headroom = make(map[ids.NodeID]int, len(p.nodes))
	for n := range p.nodes {
		plan.headroom[p.nodes[n].ID] = p.nodes[n].headroom
	}
}

// Advance returns the next steps of the last plan's moves, so that they need not wait for the next plan. The
// cluster has all nodes, but only those ranges that the plan lists as active. So the cost does not depend on the
// number of ranges.
func (p *Planner) Advance(c *Cluster, last *Plan) []Step {
	p.prepare(c)
	for n := range p.nodes {
		p.nodes[n].headroom += last.headroom[p.nodes[n].ID]
	}
	for i, g := range p.survey.goals {
		if g == nil {
			p.survey.marks[i] |= taken // its next step depends on what all nodes hold
		}
	}
	p.partial = true
	maps.Copy(p.plan.repairing, last.repairing)
	for _, s := range schedulers {
		if s.name == Finish || s.name == Repair || s.name == Decommission {
			p.run(s.name, s.run)
		}
	}
	p.startMoves()
	return p.plan.Steps
}
