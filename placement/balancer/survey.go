package balancer

import (
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// survey has the results of one pass over all ranges. Schedulers use these flat tables. They read the
// descriptors again only for the few ranges that they change.
type survey struct {
	marks   []mark
	leaders []int32 // the node that leads the range, or -1
	goals   []*goal // the range's move, or nil
	pools   []*pool
	sets    []int32 // the number of the range's copyset, or -1
	// seats has the replicas of all ranges, one range after the other. Those of range i are offsets[i] to
	// offsets[i+1].
	seats   []seat
	offsets []uint32
	// arriving is the number of learners on each node that are not caught up.
	arriving []int

	// These are the ranges that schedulers have to look at:

	// unsettled ranges have a learner or do not have the right voters. The most endangered come first.
	unsettled  []int32
	endangered [spareMax + 2][]int32
	drained    []int32 // ranges that are led by nodes which should not lead
	large      []int32 // ranges that might be split
	straddling []int32 // ranges with the boundary of a rule inside
	scattered  []int32 // ranges whose replicas could be spread better, or be on eligible nodes
	small      []int32 // the right ranges of pairs that should be merged

	// outgoing has the replica that leaves each range with one too many, unless it has a move.
	outgoing map[int32]int32
}

// spareMax is the number of spare voters from which on repairs are equally urgent.
const spareMax = 2

// seat is a replica's node, and whether the replica is a learner.
type seat int32

func newSeat(node int32, learner bool) seat { return seat(node<<1 | int32(b2i(learner))) }
func (s seat) node() int32                  { return int32(s >> 1) }
func (s seat) learner() bool                { return s&1 != 0 }

// mark has the properties of a range that most schedulers need.
type mark uint16

const (
	taken      mark = 1 << iota // a step is planned
	busy                        // something is under way
	learning                    // it has a learner
	unsound                     // a voter is silent, lost or leaving, or their number is wrong
	leaderless                  // no leader is known that could execute a step
	fresh                       // it has just been changed
	merging                     // it will be merged, with its left or right neighbour
	sequencer                   // it is the placement group, which is never balanced
	unplaced                    // an operator or a merge decides where it is, so it is in no copyset
	exchanged                   // this plan has queued a move for its size or load
	straddles                   // the boundary of a rule lies inside it
)

// look makes one pass over all ranges.
func (p *Planner) look() {
	s, n := &p.survey, len(p.ranges)
	s.marks, s.leaders, s.pools = resize(s.marks, n), resize(s.leaders, n), resize(s.pools, n)
	s.offsets, s.seats = append(s.offsets[:0], 0), s.seats[:0]
	s.arriving = resize(s.arriving, len(p.nodes))
	clear(s.arriving)
	for _, list := range []*[]int32{&s.unsettled, &s.drained, &s.large, &s.straddling, &s.scattered, &s.small} {
		*list = (*list)[:0]
	}
	for i := range s.endangered {
		s.endangered[i] = s.endangered[i][:0]
	}
	p.setKeys(func(int32) float64 { return 0 })
	p.openPools()
	for i := range p.ranges {
		p.lookAt(int32(i))
	}
	for _, of := range s.endangered {
		s.unsettled = append(s.unsettled, of...)
	}
	for n, count := range s.arriving {
		a := &p.nodes[n]
		p.moves += max(count-a.in, 0)
		a.in = max(count, a.in)
	}
	p.setMeans()
}

// lookAt counts one range and adds it to the lists of the schedulers that need it.
func (p *Planner) lookAt(i int32) {
	s, r := &p.survey, &p.ranges[i]
	var buf [8]int32
	h := p.headcount(r, buf[:0])
	s.offsets = append(s.offsets, uint32(len(s.seats)))
	s.leaders[i] = h.leader
	o, straddling := p.poolFor(r.Desc)
	s.pools[i] = o
	f, spare, wanted := h.marks, h.live-quorum(len(h.voters)), o.target
	if straddling {
		f |= straddles | unplaced
		s.straddling = append(s.straddling, i)
	}
	if len(h.voters) != wanted {
		f |= unsound
	}
	if h.learners > 0 {
		f |= learning
	}
	if len(h.voters) != wanted || h.off || h.learners > 0 || spare < 0 {
		at := max(min(spare, spareMax)+1, 0)
		s.endangered[at] = append(s.endangered[at], i)
	}
	if p.c.Now-r.ChangedAt < p.set.MoveAgainAfter {
		f |= fresh
	}
	if r.Pinned {
		f |= unplaced
	}
	if f&(unsound|learning|busy|straddles) == 0 && o.improvable(h.voters) {
		s.scattered = append(s.scattered, i)
	}
	s.marks[i] = f
	health := &p.plan.Health
	health.Moving += b2i(h.learners > 0)
	health.NoQuorum += b2i(spare < 0)
	health.Displaced += b2i(f&(sequencer|straddles) == 0 && o.displaces(h.voters))
	health.TooFew += b2i(h.live < wanted)
	p.lookAtLeader(i)
	p.lookAtSize(i)
}

// headcount has the counts of a range's replicas.
type headcount struct {
	marks          mark
	voters         []int32
	live, learners int
	leader         int32 // -1: no live leader
	off            bool  // some voters have to leave
}

// headcount counts the replicas of a range, also in the accounts of their nodes.
func (p *Planner) headcount(r *Range, buf []int32) headcount {
	s, h := &p.survey, headcount{voters: buf, leader: -1}
	if r.Desc.ID == ids.PlacementRange {
		h.marks |= sequencer
	}
	if r.Busy != "" || r.Doing != nil {
		h.marks |= busy
	}
	for _, rep := range r.Desc.Replicas {
		n := p.node(rep.Node)
		a := &p.nodes[n]
		a.replicas++
		if a.stays(rep) {
			s.arriving[n] += b2i(!slices.Contains(r.CaughtUp, rep.Node))
			continue
		}
		s.seats = append(s.seats, newSeat(n, rep.Learner))
		if rep.Leaving {
			h.marks |= busy
			continue
		}
		if h.marks&sequencer == 0 {
			p.hold(n, r, 1)
		}
		if rep.Learner {
			h.learners++
			a.stalled = a.stalled || !slices.Contains(r.CaughtUp, rep.Node) && p.copyStalled(r)
			s.arriving[n] += b2i(!slices.Contains(r.CaughtUp, rep.Node))
			continue
		}
		h.voters = append(h.voters, n)
		h.live += b2i(a.Live)
		if a.condition != fine {
			h.marks |= unsound
			h.off = h.off || a.condition != away
		}
		if rep.Node == r.Leader && a.Live {
			h.leader = n
		}
	}
	if r.Doing != nil && p.lookAhead(r) {
		h.learners++
	}
	return h
}

// lookAhead counts a learner that is about to be added. It reports whether there is one.
func (p *Planner) lookAhead(r *Range) bool {
	if _, there := r.Desc.On(r.Doing.Node); r.Doing.Kind != AddLearner || there {
		return false
	}
	n := p.node(r.Doing.Node)
	p.survey.seats = append(p.survey.seats, newSeat(n, true))
	p.survey.arriving[n]++
	if r.Desc.ID != ids.PlacementRange {
		p.hold(n, r, 1)
	}
	return true
}

// lookAtLeader counts the range for the node that leads it, or that is about to lead it.
func (p *Planner) lookAtLeader(i int32) {
	s, r := &p.survey, &p.ranges[i]
	led := s.leaders[i]
	if r.Doing != nil && r.Doing.Kind == TransferLeader {
		led = p.node(r.Doing.Node)
	}
	if led < 0 {
		s.marks[i] |= leaderless
		return
	}
	a := &p.nodes[led]
	if s.marks[i]&learning != 0 && (r.Doing != nil || !p.copyStalled(r)) {
		for _, seat := range p.seatsOf(i) {
			if seat.learner() && !slices.Contains(r.CaughtUp, p.nodes[seat.node()].ID) {
				p.countSnapshot(led, seat.node())
			}
		}
	}
	if a.State != Up {
		s.drained = append(s.drained, i)
	}
	if r.Desc.ID != ids.PlacementRange {
		a.led++
		a.ledLoad += r.Writes + r.Reads
	}
}

// lookAtSize finds ranges that may be split or merged.
func (p *Planner) lookAtSize(i int32) {
	s, r := &p.survey, &p.ranges[i]
	if r.SplitKey != nil || r.HotKey || r.Bytes > (HistoryFactor+1)*p.set.SplitBytes {
		s.large = append(s.large, i)
	}
	// Pairs do not overlap: of three small ranges in a row, the first two are merged.
	paired := len(s.small) > 0 && s.small[len(s.small)-1] == i-1
	if i > 0 && !paired && p.mergeable(i) && (s.marks[i-1]|s.marks[i])&straddles == 0 && !p.set.Rules.IsBoundary(r.Desc.Span.Start) {
		s.small = append(s.small, i)
		s.marks[i-1] |= merging
		s.marks[i] |= merging | unplaced
	}
}

// seatsOf returns the replicas of a range.
func (p *Planner) seatsOf(i int32) []seat {
	return p.survey.seats[p.survey.offsets[i]:p.survey.offsets[i+1]]
}

func (p *Planner) isPlacement(i int32) bool { return p.ranges[i].Desc.ID == ids.PlacementRange }

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}

// resize returns a slice of n elements with any content.
func resize[T any](s []T, n int) []T { return slices.Grow(s[:0], n)[:n] }

// copyStalled reports whether a range's learner has had long enough to catch up. Its snapshot then no longer takes a slot of
// the leader, and repairs avoid its node, so that one stuck node cannot hold up all others.
func (p *Planner) copyStalled(r *Range) bool { return p.c.Now-r.ChangedAt >= p.set.RepairAfter/5 }
