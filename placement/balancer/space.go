package balancer

import (
	"cmp"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/internal/space"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// As a disk fills up, its node first gets no new replicas, below FreeMin. Then it becomes short of space, and sheds
// replicas until FreeMin is free again. That normally keeps it from becoming full, which stops writes to its ranges.

// freeAfterFull is the least share of its disk that a full node frees, because it stays full until then.
const freeAfterFull = 0.1

// ShortOfSpace reports whether a node should shed replicas and leaders, given Settings.FreeMin.
func (n *Node) ShortOfSpace(freeMin float64) bool {
	return n.Full || n.CapacityBytes > 0 && n.freeBeyond(space.ShortShare*freeMin) < 0
}

// freeBeyond returns the free bytes beyond a share of the disk. They are negative if less is free.
func (n *Node) freeBeyond(share float64) float64 {
	return float64(n.FreeBytes) - share*float64(n.CapacityBytes)
}

// sheds reports whether range i is queued to leave a node that is short of space.
func (q *moveQueue) sheds(i, n int32) bool {
	g := q.goals[i]
	return g != nil && q.ledger.nodes[n].short && !g.has(n) && q.survey.hasReplica(i, n)
}

// freesSpace reports whether range i is queued to leave any node that is short of space.
func (q *moveQueue) freesSpace(i int32) bool {
	return slices.ContainsFunc(q.survey.replicasOf(i), func(s replica) bool { return q.sheds(i, s.node()) })
}

// shed queues moves off the nodes that are short of space. It runs before the copyset layout, which then finds copysets
// for those ranges.
func (p *Planner) shed() {
	if p.set.Paused[Repair] || p.ledger.partitioned || !slices.ContainsFunc(p.ledger.nodes, func(a account) bool { return a.short }) {
		return
	}
	held := make([][]int32, len(p.ledger.nodes))
	for i := range int32(len(p.ranges)) {
		for _, s := range p.survey.replicasOf(i) {
			if n := s.node(); p.ledger.nodes[n].short && !p.survey.isPlacement(i) {
				held[n] = append(held[n], i)
			}
		}
	}
	p.draft.by = Repair
	p.ledger.setKeys(p.ledger.fill)
	for n := range p.ledger.nodes {
		if a := &p.ledger.nodes[n]; len(held[n]) > 0 && a.condition == healthy && a.member() {
			p.shedFrom(int32(n), held[n])
		}
	}
}

// shedFrom moves all lease ranges off a node, because every client needs them, and then the largest ranges.
func (p *Planner) shedFrom(n int32, held []int32) {
	a, wanted := &p.ledger.nodes[n], p.set.FreeMin
	if a.Full {
		wanted = max(wanted, freeAfterFull)
	}
	missing := max(-a.freeBeyond(wanted), 1)
	for _, i := range held {
		if p.queue.sheds(i, n) {
			missing -= float64(a.SpaceFor(&p.ranges[i]))
		}
	}
	held = slices.DeleteFunc(held, func(i int32) bool { return p.queue.sheds(i, n) })
	isUser := func(i int32) int { return b2i(!ids.SystemSpan.Covers(p.ranges[i].Desc.Span)) }
	slices.SortStableFunc(held, func(x, y int32) int {
		return cmp.Or(isUser(x)-isUser(y), cmp.Compare(p.ranges[y].Stored(), p.ranges[x].Stored()))
	})
	// A full disk stops writes, which is worse than a broken rule or less spread. But those are the last resort.
	for _, force := range []bool{false, true} {
		held = slices.DeleteFunc(held, func(i int32) bool {
			if missing <= 0 && (isUser(i) == 1 || force && !a.Full) {
				return true
			}
			moves := p.moveOff(i, n, force)
			// Pieces that fit where they belong are better than a forced move of the whole range.
			o, voters := p.survey.pools[i], p.queue.groupOf(i).voters
			keepsSpread := func(to int32) bool { return force || o.costInstead(voters, n, to) <= o.cost(voters) }
			if moves = moves || p.survey.halveToFit(i, keepsSpread); moves {
				missing -= float64(a.SpaceFor(&p.ranges[i]))
			}
			return moves
		})
	}
	if len(held) > 0 {
		p.draft.refuse(-1, n, a.title()+" is "+a.shortage()+", but some replicas cannot leave it: "+p.whyStays(held[0], n))
	}
}

// shortage describes a node that is short of space.
func (a *account) shortage() string {
	if a.Full {
		return "full"
	}
	return "short of disk space"
}

// whyStays returns why range i is not queued to leave node n, which is short of space.
func (p *Planner) whyStays(i, n int32) string {
	switch {
	case p.set.Paused[Repair]:
		return "the repair scheduler is paused"
	case p.ranges[i].Pinned:
		return "the range is pinned: see pontoon job list"
	case p.replacement(i, p.queue.groupOf(i).voters, n, true).exists():
		return "other ranges move first, or the range's replicas are changing"
	case p.survey.marks[i]&strict != 0:
		return "no other node that its rule allows can take the range: add or label a node, or free some space"
	}
	return "no other node can take the range: add a node, or free some space"
}

// replacement returns the best node with space to take the place of node n among the nodes of range i. If force is
// set and the range's rule allows none, it is one that the rule excludes, unless the rule is strict.
func (p *Planner) replacement(i int32, nodes []int32, n int32, force bool) spot {
	others := slices.DeleteFunc(slices.Clone(nodes), func(m int32) bool { return m == n })
	o := p.survey.pools[i]
	best := o.findBy(p.ledger.known, others, func(m int32) float64 {
		if !p.survey.fits(i, m) || o.bars(m) && !force || p.survey.excludes(i, m) {
			return keyNone
		}
		return o.places.keyOf(m)
	})
	return p.survey.keepingWhole(i, others, best)
}

// moveOff queues a move of range i that replaces only node n, and reports whether there is one. If force is set,
// the move may break the range's rule or reduce its spread. The spread scheduler undoes that once there is space.
func (p *Planner) moveOff(i, n int32, force bool) bool {
	nodes := p.queue.finalNodes(i, nil)
	if force { // it replaces a queued move, so that no other replica leaves for a worse place
		nodes = slices.Clone(p.queue.groupOf(i).voters)
	}
	at, to := slices.Index(nodes, n), p.replacement(i, nodes, n, force)
	if at < 0 || !to.exists() || p.ranges[i].Pinned {
		return false
	}
	nodes[at] = to.node
	slices.Sort(nodes)
	move := Move{Scheduler: Repair, Reason: "frees disk space on " + p.ledger.nodes[n].title()}
	if !p.queue.admits(i, nodes, false) {
		if !force || !p.queue.accepts(i, nodes, false) {
			return false
		}
		move.forcedOff = p.ledger.nodes[n].ID
		move.Reason += ", although its placement gets worse: no better node has space"
	}
	p.queue.setGoal(i, p.ledger.newGoal(move, nodes))
	p.ledger.updateKey(to.node)
	return true
}

// stillForced reports whether a move may make a range's placement worse, because the node that it leaves lacks space.
func (l *ledger) stillForced(m *Move) bool {
	if m.forcedOff == 0 {
		return false
	}
	a := &l.nodes[l.node(m.forcedOff)]
	return a.Full || l.lacksSpace(a)
}

// unmeasured reports whether bytes cannot be balanced yet, because the size of some range is unknown. One that has lost
// its quorum does not count: it might never be measured.
func (p *Planner) unmeasured() bool {
	for i := range p.ranges {
		if p.ranges[i].Unmeasured && !p.survey.lostQuorum(int32(i)) {
			p.draft.refuse(int32(i), -1, "waiting for the range's leader to measure its size")
			return true
		}
	}
	return false
}
