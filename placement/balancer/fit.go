package balancer

import (
	"slices"

	"github.com/pontoon-kv/pontoon/placement/internal/space"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// noSpace is the refusal of a copy that is blocked until an operator provides disk space.
const noSpace = "the nodes that could take the replica have too little disk space"

// reserve takes the space for a copy of range i on a node, or else records a refusal. Every scheduler's copies pass it.
func (d *draft) reserve(i, to int32) bool {
	if !d.survey.fitsNow(i, to) {
		d.refuseSpace(i, to)
		return false
	}
	a := &d.ledger.nodes[to]
	a.reserved += d.survey.arrivalBytes(&d.survey.ranges[i], a)
	return true
}

// refuseSpace records that range i does not fit on a node now.
func (d *draft) refuseSpace(i, to int32) {
	if !d.survey.fits(i, to) {
		d.refuse(i, to, noSpace)
		d.survey.halveToFit(i, func(n int32) bool { return n == to })
		return
	}
	d.survey.marks[i] |= keptSmall
	d.waits++
	d.awaitsSpace = true
	if d.by == Repair { // smaller moves would use up the space first
		d.plan.Waiting++
		d.plan.repairing[d.ledger.nodes[to].ID] = true
	}
	d.refuse(i, to, "waiting: the target's free space is reserved for other copies")
}

// SpaceFor returns by how much a replica of a range lowers the node's free space.
func (n *Node) SpaceFor(r *Range) uint64 { return r.Stored() + n.DeletionReserve(r) }

// DeletionReserve returns the part of SpaceFor that the node reserves for deleting the range's keys. A quota limits only
// the data, so the reserve does not count if the disk is large enough for the quota's data and all of its tombstones.
func (n *Node) DeletionReserve(r *Range) uint64 {
	if n.DiskBytes > 2*n.CapacityBytes {
		return 0
	}
	return r.DeletionBytes
}

// arrivalBytes returns the space to reserve on a node for a copy that is in flight.
func (s *survey) arrivalBytes(r *Range, a *account) uint64 {
	return s.copyBytes(r) + a.DeletionReserve(r)
}

// copyBytes returns the size of a copy of a range. An unmeasured range counts as full.
func (s *survey) copyBytes(r *Range) uint64 {
	if r.Unmeasured {
		return max(r.Bytes, s.set.SplitBytes)
	}
	return r.Stored()
}

// fits reports whether a move of range i to a node is worth waiting for. It ignores the replicas that the node is
// receiving, because a later plan sees their real size, unless they have stalled: then the move could wait forever.
func (s *survey) fits(i, n int32) bool {
	if a := &s.ledger.nodes[n]; a.stalled {
		return s.fitsAfter(i, n, a.arrivingBytes)
	}
	return s.fitsAfter(i, n, 0)
}

// fitsNow reports whether a node has space for range i in addition to the replicas that it is receiving.
func (s *survey) fitsNow(i, n int32) bool { return s.fitsAfter(i, n, s.ledger.nodes[n].reserved) }

// fitsAfter reports whether a node still has FreeMin free after receiving some bytes, and then has room for range i.
func (s *survey) fitsAfter(i, n int32, before uint64) bool {
	if s.ranges[i].Desc.ID == ids.PlacementRange {
		before = 0 // it is small, and every key needs it
	}
	a := &s.ledger.nodes[n]
	total := before + a.SpaceFor(&s.ranges[i])
	if s.forecast {
		// Real moves come in another order. With this margin, what fits in a forecast also fits then.
		before = total
	}
	return !a.Full && float64(before) <= a.spare(s.set.FreeMin) && float64(total) <= space.Room(a.CapacityBytes, a.FreeBytes, s.set.FreeMin)
}

// spare returns the bytes that a node can receive and still accept replicas.
func (n *Node) spare(freeMin float64) float64 {
	return space.Room(n.CapacityBytes, n.FreeBytes, freeMin/space.ShortShare)
}

// closesNeedlessly reports whether a move of range i serves only balance, and leaves node n less than FreeMin after it
// has received some other bytes. That would change the nodes' quotas, and the next layout could move the range back.
func (s *survey) closesNeedlessly(i int32, from, to []int32, n int32, before uint64) bool {
	short := func(v int32) bool { return s.ledger.nodes[v].short && !slices.Contains(to, v) }
	a := &s.ledger.nodes[n]
	return float64(before+a.SpaceFor(&s.ranges[i])) > a.spare(s.set.FreeMin) && !s.hasReplica(i, n) &&
		s.pools[i].cost(to) == s.pools[i].cost(from) && !slices.ContainsFunc(from, short)
}

// findSpace returns the best place beside others on which range i fits, or is already. Among equal ones, it prefers
// those that need not wait for other copies.
func (s *survey) findSpace(i int32, others []int32) spot {
	o := s.pools[i]
	if best := o.find(others); !best.exists() || s.fitsNow(i, best.node) {
		return s.permitted(i, s.keepingWhole(i, others, best))
	}
	best := o.findBy(s.ledger.known, others, func(n int32) float64 {
		switch key := o.places.keyOf(n); {
		case key == keyNone || s.fitsNow(i, n) || s.hasReplica(i, n):
			return key
		case s.fits(i, n):
			return keyFull
		}
		return keyNone
	})
	return s.permitted(i, s.keepingWhole(i, others, best))
}

// findIgnoringSpace returns the best place beside others if all disks were large enough.
func (l *ledger) findIgnoringSpace(o *pool, others []int32, key func(n int32) float64) spot {
	return o.findBy(l.known, others, func(n int32) float64 {
		if why := l.nodes[n].ineligible; why != "" && why != diskFull && why != diskNearlyFull {
			return keyNone
		}
		return key(n)
	})
}

// worsens reports whether a new replica beside others makes the range's placement worse than it is.
func (g *group) worsens(others []int32, to spot) bool {
	return g.pool.cost(others)+to.cost > g.pool.cost(g.voters)
}

// needsSpace reports whether a range gets no new replica beside others until there is more disk space. to is the best
// place that has space. A repair takes any, but a decommission does not give up a rule or a failure domain.
func (s *survey) needsSpace(g *group, others []int32, to spot) bool {
	repair := len(others)+len(g.leave) < g.target
	if to.exists() && (repair || !g.worsens(others, to)) {
		return false
	}
	ideal := s.permitted(g.i, s.ledger.findIgnoringSpace(g.pool, others, func(int32) float64 { return 0 }))
	return ideal.exists() && (!to.exists() || ideal.cost < to.cost)
}

// markCramped finds the ranges whose decommission waits for disk space. They stay out of the layout, which would
// otherwise count on moves that never start.
func (s *survey) markCramped() {
	for _, i := range s.unsettled {
		if g := s.classify(i); len(g.leave) > 0 && len(g.stay)+len(g.learners) < g.target {
			if others := slices.Concat(g.stay, g.learners); s.needsSpace(g, others, s.findSpace(i, others)) {
				s.marks[i] |= cramped | unplaced
			}
		}
	}
}

// copying reports whether range i has a learner that a split should wait for. One that has caught up may itself be
// waiting for a second learner, for as long as that fits nowhere.
func (s *survey) copying(i int32) bool {
	behind := func(rep replica) bool { return rep.learner() && !s.ledger.caughtUp(&s.ranges[i], rep.node()) }
	return s.marks[i]&learning != 0 && (s.marks[i]&misreplicated == 0 || slices.ContainsFunc(s.replicasOf(i), behind))
}
