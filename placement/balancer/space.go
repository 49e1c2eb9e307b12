package balancer

import (
	"cmp"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// As a disk fills up, its node first gets no new replicas, below FreeMin. Then it becomes short of space, and sheds
// replicas until FreeMin is free again. That normally keeps it from becoming full, which stops writes to its ranges.
const (
	// shortShare is the share of FreeMin below which a node is short of space. The gap keeps a node from shedding
	// what it has just received.
	shortShare = 0.75
	// freeAfterFull is the least share of its disk that a full node frees, because it stays full until then.
	freeAfterFull = 0.1
	// A node is full below 5% or 1 GiB of free space, whatever FreeMin is. A move must leave it 1.5 times that much.
	fullShare, fullBytes = 0.075, 1.5 * (1 << 30)
)

// ShortOfSpace reports whether a node should shed replicas and leaders, given Settings.FreeMin.
func (n *Node) ShortOfSpace(freeMin float64) bool {
	return n.Full || n.CapacityBytes > 0 && n.freeBeyond(shortShare*freeMin) < 0
}

// freeBeyond returns the free bytes beyond a share of the disk. They are negative if less is free.
func (n *Node) freeBeyond(share float64) float64 {
	return float64(n.FreeBytes) - share*float64(n.CapacityBytes)
}

// copyBytes returns the space to reserve for a copy of a range that is in flight. An unmeasured range counts as full.
func (s *survey) copyBytes(r *Range) uint64 {
	if r.Unmeasured {
		return max(r.Bytes, s.set.SplitBytes)
	}
	return r.Bytes
}

// fits reports whether a move of range i to a node is worth queueing. It ignores the replicas that the node is
// receiving, because a later plan sees their real size, unless they have stalled: then the move could wait forever.
func (s *survey) fits(i, n int32) bool {
	if s.ledger.nodes[n].stalled {
		return s.fitsNow(i, n)
	}
	return s.hasSpace(n, s.ranges[i].Bytes)
}

// fitsNow reports whether a node has space for range i in addition to the replicas that it is receiving. Together they
// must not make it short of space, or it would shed them again.
func (s *survey) fitsNow(i, n int32) bool {
	return s.hasSpace(n, s.ranges[i].Bytes+s.ledger.nodes[n].arrivingBytes)
}

// hasSpace reports whether a node can store more bytes. Range sizes are uncompressed, so it errs on the safe side.
func (s *survey) hasSpace(n int32, bytes uint64) bool {
	a := &s.ledger.nodes[n]
	if a.CapacityBytes == 0 {
		return true
	}
	keep := max(shortShare*s.set.FreeMin, min(fullShare, fullBytes/float64(a.CapacityBytes)))
	return a.freeBeyond(keep) >= float64(bytes)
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
			missing -= float64(p.ranges[i].Bytes)
		}
	}
	held = slices.DeleteFunc(held, func(i int32) bool { return p.queue.sheds(i, n) })
	isUser := func(i int32) int { return b2i(!ids.SystemSpan.Covers(p.ranges[i].Desc.Span)) }
	slices.SortStableFunc(held, func(x, y int32) int {
		return cmp.Or(isUser(x)-isUser(y), cmp.Compare(p.ranges[y].Bytes, p.ranges[x].Bytes))
	})
	// A full disk stops writes, which is worse than a broken rule or less spread. But those are the last resort.
	for _, force := range []bool{false, true} {
		held = slices.DeleteFunc(held, func(i int32) bool {
			if missing <= 0 && (isUser(i) == 1 || force && !a.Full) {
				return true
			}
			moves := p.moveOff(i, n, force)
			if moves {
				missing -= float64(p.ranges[i].Bytes)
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
	case !p.replacement(i, p.queue.groupOf(i).voters, n, true).exists():
		return "no other node can take the range: add a node, or free some space"
	}
	return "other ranges move first, or the range's replicas are changing"
}

// replacement returns the best node with space to take the place of node n among the nodes of range i. If force is
// set and the range's rule allows none, it is one that the rule excludes.
func (p *Planner) replacement(i int32, nodes []int32, n int32, force bool) spot {
	others := slices.DeleteFunc(slices.Clone(nodes), func(m int32) bool { return m == n })
	var eligible, barred []int32
	for m := range int32(len(p.c.Nodes)) {
		switch {
		case p.ledger.nodes[m].ineligible != "" || !p.survey.fits(i, m):
		case p.survey.pools[i].bars(m):
			barred = append(barred, m)
		default:
			eligible = append(eligible, m)
		}
	}
	if s := p.ledger.places.findAmong(eligible, others); s.exists() || !force {
		return s
	}
	return p.ledger.places.findAmong(barred, others)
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
		if !p.ranges[i].Unmeasured {
			continue
		}
		if _, stuck := slices.BinarySearch(p.survey.bySpareVoters[0], int32(i)); !stuck {
			p.draft.refuse(int32(i), -1, "balancing by size is waiting for the range's leader to measure it")
			return true
		}
	}
	return false
}
