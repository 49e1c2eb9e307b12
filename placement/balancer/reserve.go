package balancer

import (
	"fmt"
	"slices"
)

// Every request waits for the sequencer, so a saturated cluster is no faster than the sequencer's node. The Chooser then
// reserves that node: it gives up its busy ranges, gets no others, and does not count as having room. If no transfers can
// free it, the sequencer moves to a node that they can free (handover.go).
//
// Whether that pays follows from a model. The sequencer exchanges messages with each of its peers, and sequencerPeers of
// them cost as much as all other work of a node. A node that leads nothing leaves its part to the others. So with n nodes:
//
//	the sequencer adds (n-1)/sequencerPeers to the work of its node
//	a reservation adds at most 1/(n-1) to the work of each other node
//
// The second is less than the first from eight nodes on. A peer with fewer CPUs than the sequencer's node counts only in
// part: it causes less work, and can take over less.

const (
	// sequencerPeers comes from nine saturated nodes, where the sequencer's node needed at least a fifth more CPU time than
	// its eight peers.
	sequencerPeers = 40
	// returnFactor is how far a node must exceed the limit of its leaders before the reserved node takes one. The gap keeps
	// a leader from going back and forth.
	returnFactor = 1.25
)

// sequencerBurden returns the sequencer's work, relative to the other work of a node. It returns 0 if the cluster is too
// small to gain from a reservation, or the sequencer's node is too large.
func (c *Cluster) sequencerBurden() float64 {
	home := slices.IndexFunc(c.Nodes, func(n Node) bool { return n.ID == c.Settings.Home })
	if home < 0 {
		return 0
	}
	nodes, peers := 0, 0.0
	for i := range c.Nodes {
		if n := &c.Nodes[i]; n.MayLead() {
			nodes++
			peers += peerWeight(n, &c.Nodes[home])
		}
	}
	burden := peers / sequencerPeers
	if !paysToReserve(burden, peers) {
		return 0
	}
	if replicas, _ := c.factor().on(nodes); nodes <= replicas {
		return 0
	}
	return burden
}

// peerWeight returns how much a node counts as a peer of home, the sequencer's node.
func peerWeight(n, home *Node) float64 {
	switch {
	case n.ID == home.ID:
		return 0
	case n.CPUs == 0 || home.CPUs == 0: // not reported yet
		return 1
	}
	return min(n.CPUs/home.CPUs, 1)
}

// paysToReserve reports whether the sequencer's node and some peers serve more if only the peers lead ranges.
func paysToReserve(burden, peers float64) bool { return burden*peers > 1 }

// reservation is the ledger's account of the sequencer's node.
type reservation struct {
	// burden is Cluster.sequencerBurden. It is 0 if the node cannot be reserved, and the other fields are then unset.
	burden float64
	node   int32
	// active is set while the node is reserved.
	active bool
	// spares caches sparesSequencer.
	spares map[*pool]bool
}

// openReservation finds out whether the sequencer's node is reserved, or could be.
func (l *ledger) openReservation(c *Cluster) {
	l.reservation = reservation{}
	home, known := l.index[l.set.Home]
	if !known || !l.set.Automatic || !l.nodes[home].MayLead() {
		return
	}
	if burden := c.sequencerBurden(); burden > 0 {
		active := l.set.Reserved && l.set.LeaderPolicy == LeadersSpread
		l.reservation = reservation{burden: burden, node: home, active: active, spares: map[*pool]bool{}}
	}
}

// isReserved reports whether node n is reserved for the sequencer.
func (l *ledger) isReserved(n int32) bool { return l.reservation.active && l.reservation.node == n }

// sparesSequencer reports whether a pool's ranges have enough other nodes to do without the sequencer's. A rule or a preferred
// zone may leave them too few.
func (l *ledger) sparesSequencer(o *pool) bool {
	r := &l.reservation
	if r.burden == 0 {
		return false
	}
	spares, known := r.spares[o]
	if known {
		return spares
	}
	home, peers := &l.nodes[r.node], 0.0
	for n := range l.nodes {
		a := &l.nodes[n]
		inZone := !l.set.confined() || a.preferred == home.preferred
		if a.MayLead() && inZone && !o.bars(int32(n)) {
			peers += peerWeight(a.Node, home.Node)
		}
	}
	r.spares[o] = paysToReserve(r.burden, peers)
	return r.spares[o]
}

// leadership has the part of each node's level that is due to leading ranges. It is measured only under a reservation.
type leadership struct {
	levels []float64
	// even is the level that the nodes would have if all but the reserved one shared the leaders perfectly. largest is the
	// level that the busiest range would add to the reserved node.
	even, largest float64
}

// measureLeadership fills in u.leadership.
func (u *usage) measureLeadership() {
	l := u.ledger
	if !l.reservation.active {
		return
	}
	u.leadership.levels = make([]float64, len(l.nodes))
	var work, capacity float64
	for i := range int32(len(u.survey.ranges)) {
		if n := u.leaderOf(i); n >= 0 {
			u.leadership.levels[n] += u.lead(i, n)
			work += u.lead(i, n) / u.scale[n]
		}
		u.leadership.largest = max(u.leadership.largest, u.lead(i, l.reservation.node))
	}
	for n := range int32(len(l.nodes)) {
		if l.nodes[n].MayLead() && !l.isReserved(n) {
			capacity += 1 / u.scale[n]
		}
	}
	u.leadership.even = work / capacity
}

// leading is a gauge that compares what nodes lead. A node that is busy with other work has no room, however little it leads.
func (u *usage) leading(i, n int32) (level, added float64) {
	level = u.leadership.levels[n]
	if u.other[n] >= strainedFrom {
		level += u.other[n]
	}
	return level, u.lead(i, n)
}

// leadLimit returns how much a node may lead after it has taken range i off the reserved node. Beyond that, it would hold up
// more requests than the sequencer's node does with the range.
func (u *usage) leadLimit(i int32) float64 {
	r := &u.ledger.reservation
	share := u.lead(i, r.node)
	if u.ledger.sparesSequencer(u.survey.pools[i]) {
		share = max(share, u.leadership.even)
	}
	return (1 + r.burden) * share
}

// protects reports whether node n is reserved, and must not lead range i to relieve the node source. It does help a node that
// leads far too much, as one does if there are more busy ranges than other nodes.
func (u *usage) protects(n, i, source int32) bool {
	if !u.ledger.isReserved(n) || u.survey.ranges[i].idle() {
		return false
	}
	limit := u.leadLimit(i)
	if u.ledger.sparesSequencer(u.survey.pools[i]) { // some node has to lead the busiest range
		limit = max(limit, (1+u.ledger.reservation.burden)*u.leadership.largest)
	}
	return u.leadership.levels[source] <= returnFactor*limit
}

// freeSequencerNode plans transfers off the reserved node, until the scheduler has limit steps. If there are none, it may move
// the sequencer instead, and then returns true.
func (p *Planner) freeSequencerNode(limit int) (handsOver bool) {
	if !p.ledger.reservation.active {
		return false
	}
	u, home := &p.usage, p.ledger.reservation.node
	led := p.transferable()
	reason := p.ledger.nodes[home].title() + " is reserved for the sequencer"
	for _, i := range u.worthShedding(home, led[home]) {
		if p.draft.steps >= limit {
			break
		}
		if !p.ledger.dominant(&p.ranges[i]) { // such a range is cheapest beside the sequencer
			p.transferAlong(p.chainBelow(u.leadLimit(i), i, led, true, u.leading), reason)
		}
	}
	planned := p.draft.steps
	if planned == 0 {
		p.handOverSequencer(led)
	}
	p.draft.refuse(-1, home, p.describeReservation())
	return p.draft.steps > planned
}

// leadsLoad reports whether the reserved node leads a good part of what another node should.
func (u *usage) leadsLoad() bool {
	return u.leadership.levels[u.ledger.reservation.node] > occupiedAbove*u.leadership.even
}

func (p *Planner) describeReservation() string {
	text := fmt.Sprintf("it is reserved for the sequencer until the cluster has been quiet for %.0f minutes", p.set.lull().Minutes())
	if p.usage.leadsLoad() {
		return text + ", but leads the busy ranges that no other node can take now"
	}
	return text + ", so it leads no busy range"
}
