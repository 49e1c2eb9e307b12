package balancer

import (
	"cmp"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer/trend"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// survey has the results of one pass over all ranges. Schedulers use these flat tables. They read the
// descriptors again only for the few ranges that they change.
type survey struct {
	set    *Settings
	ledger *ledger
	factor factor
	now    time.Duration
	ranges []Range
	health Health
	group  group // reused by classify

	forecast bool // see Cluster
	// byRate is set if an operator has configured Settings.SplitLoad.
	byRate bool
	// repairing is set while a new replica is on its way to replace a lost one.
	repairing bool
	// recut has the boundaries that busy ranges are about to get (recut.go).
	recut trend.Recut

	marks   []mark
	leaders []int32 // the node that leads the range, or -1
	pools   []*pool
	// replicas has the replicas of all ranges, one range after the other. Those of range i are offsets[i] to
	// offsets[i+1].
	replicas []replica
	offsets  []uint32

	// These are the ranges that schedulers have to look at:

	// unsettled ranges have a learner or do not have the right voters. Those closest to losing quorum come first.
	unsettled     []int32
	bySpareVoters [spareMax + 2][]int32
	drained       []int32 // ranges that are led by nodes which should not lead
	large         []int32 // ranges that might be split
	straddling    []int32 // ranges with the boundary of a rule inside
	scattered     []int32 // ranges whose replicas could be spread better, or be on eligible nodes
	small         []int32 // the right-hand range of each pair that should be merged
	linked        []linkedSpan
	// halves has the reason for each range that should be halved.
	halves map[int32]string
}

// spareMax is the number of voters beyond a quorum at or above which all repairs are equally urgent.
const spareMax = 2

// replica packs a node's index and whether its replica is a learner.
type replica int32

func newReplica(node int32, learner bool) replica { return replica(node<<1 | int32(b2i(learner))) }
func (s replica) node() int32                     { return int32(s >> 1) }
func (s replica) learner() bool                   { return s&1 != 0 }

// mark has the properties of a range that most schedulers need.
type mark uint16

const (
	hasStep       mark = 1 << iota // a step is planned
	busy                           // a change is in flight
	learning                       // it has a learner
	misreplicated                  // a voter is unreachable, failed, lost or leaving, or their number is wrong
	leaderless                     // no leader is known that could execute a step
	fresh                          // it changed within Settings.MoveAgainAfter
	merging                        // it will be merged, with its left or right neighbour
	sequencer                      // it is the placement group, which is never balanced
	unplaced                       // in no copyset: it is pinned or linked, follows a merge, or straddles a rule boundary
	exchanged                      // this plan has queued a move for its size or load
	straddles                      // the boundary of a rule lies inside it
	cramped                        // its decommission waits for disk space
	anchored                       // it is dominant, or large and pinned: it counts in its copyset, but is not moved for balance
	keptSmall                      // it is not merged, because a larger range would be halved
	strict                         // its rule has no fallback to barred nodes
	linked                         // its keys are linked, and kept together: see linked.go
)

// scan makes one pass over all ranges.
func (s *survey) scan(ranges []Range, now time.Duration, set *Settings, l *ledger, ps *pools) {
	s.ranges, s.now, s.set, s.ledger, s.factor, s.health = ranges, now, set, l, ps.factor, Health{}
	n := len(ranges)
	s.repairing, s.halves = false, map[int32]string{}
	s.marks, s.leaders, s.pools = resize(s.marks, n), resize(s.leaders, n), resize(s.pools, n)
	s.offsets, s.replicas = append(s.offsets[:0], 0), s.replicas[:0]
	for _, list := range []*[]int32{&s.unsettled, &s.drained, &s.large, &s.straddling, &s.scattered, &s.small} {
		*list = (*list)[:0]
	}
	for i := range s.bySpareVoters {
		s.bySpareVoters[i] = s.bySpareVoters[i][:0]
	}
	weight := 0
	for i := range s.ranges {
		s.scanRange(int32(i), ps)
		weight += l.weightOf(&ranges[i])
	}
	l.meanWeight = float64(max(weight, 1)) / float64(max(n, 1))
	for _, of := range s.bySpareVoters {
		s.unsettled = append(s.unsettled, of...)
	}
	for n := range l.nodes {
		a := &l.nodes[n]
		l.moves += max(a.arriving-a.in, 0)
		a.in, a.reserved = max(a.arriving, a.in), max(a.arrivingBytes, a.Reserved)
	}
	l.setMeans()
	s.markCramped()
	s.linked = s.linked[:0]
	s.scanLinks()
	for i := range s.ranges {
		s.scanSize(int32(i))
		if l.dominant(&ranges[i]) && s.marks[i]&misreplicated == 0 {
			s.marks[i] |= anchored
		}
	}
}

// scanRange counts one range and adds it to the lists of the schedulers that need it.
func (s *survey) scanRange(i int32, ps *pools) {
	r := &s.ranges[i]
	var buf [8]int32
	h := s.headcount(r, buf[:0])
	s.offsets = append(s.offsets, uint32(len(s.replicas)))
	s.leaders[i] = h.leader
	o, straddling := ps.poolFor(r.Desc)
	s.pools[i] = o
	f, spare, wanted := h.marks, h.live-quorum(len(h.voters)), o.target
	if straddling {
		f |= straddles | unplaced
		s.straddling = append(s.straddling, i)
	}
	if o.barred != nil && s.set.Rules.Binding(r.Desc) != nil {
		f |= strict
	}
	if len(h.voters) != wanted || len(r.Failed) > 0 {
		f |= misreplicated
	}
	if h.learners > 0 {
		f |= learning
	}
	if len(h.voters) != wanted || h.off || h.learners > 0 || len(r.Failed) > 0 || spare < 0 {
		at := max(min(spare, spareMax)+1, 0)
		s.bySpareVoters[at] = append(s.bySpareVoters[at], i)
	}
	if s.now-r.ChangedAt < s.set.MoveAgainAfter {
		f |= fresh
	}
	if r.Pinned && s.ledger.weightOf(r) > 1 { // without its weight, its nodes would look empty
		f |= anchored
	} else if r.Pinned {
		f |= unplaced
	}
	s.marks[i] = f
	if f&(misreplicated|learning|busy|straddles) == 0 && o.improvable(h.voters) && !s.confined(i, h.voters) {
		s.scattered = append(s.scattered, i)
	}
	s.repairing = s.repairing || h.lost && h.learners > 0 && !s.copyStalled(r)
	health := &s.health
	health.Moving += b2i(h.learners > 0)
	health.NoQuorum += b2i(spare < 0)
	health.Displaced += b2i(f&(sequencer|straddles) == 0 && o.displaces(h.voters))
	health.TooFew += b2i(h.live < wanted)
	s.scanLeader(i)
}

// headcount has the counts of a range's replicas.
type headcount struct {
	marks          mark
	voters         []int32
	live, learners int
	leader         int32 // -1: no live leader
	off            bool  // some voters have to leave
	lost           bool  // one of these is lost
}

// headcount counts the replicas of a range, also in the accounts of their nodes.
func (s *survey) headcount(r *Range, buf []int32) headcount {
	h := headcount{voters: buf, leader: -1}
	if r.Desc.ID == ids.PlacementRange {
		h.marks |= sequencer
	}
	if r.Busy != "" || r.Doing != nil {
		h.marks |= busy
	}
	for _, rep := range r.Desc.Replicas {
		n := s.ledger.node(rep.Node)
		a := &s.ledger.nodes[n]
		a.replicas++
		if a.staysLearner(rep) {
			s.countLearner(a, r)
			continue
		}
		s.replicas = append(s.replicas, newReplica(n, rep.Learner))
		if rep.Leaving {
			h.marks |= busy
			continue
		}
		if h.marks&sequencer == 0 {
			s.ledger.hold(n, r, 1)
		}
		if rep.Learner {
			h.learners++
			a.stalled = a.stalled || !slices.Contains(r.CaughtUp, rep.Node) && s.copyStalled(r)
			s.countLearner(a, r)
			continue
		}
		h.voters = append(h.voters, n)
		h.live += b2i(a.Live && !r.Failed.On(rep.Node))
		if a.condition != healthy {
			h.marks |= misreplicated
			h.off = h.off || a.condition != unreachable
			h.lost = h.lost || a.condition == lost
		}
		if rep.Node == r.Leader && a.Live {
			h.leader = n
		}
	}
	if r.Doing != nil && s.countPendingLearner(r) {
		h.learners++
	}
	return h
}

// countLearner counts a node's learner of a range as arriving, unless it has caught up.
func (s *survey) countLearner(a *account, r *Range) {
	if !slices.Contains(r.CaughtUp, a.ID) {
		a.arriving++
		a.arrivingBytes += s.arrivalBytes(r, a)
	}
}

// countPendingLearner counts a learner that is about to be added. It reports whether there is one.
func (s *survey) countPendingLearner(r *Range) bool {
	if _, there := r.Desc.On(r.Doing.Node); r.Doing.Kind != AddLearner || there {
		return false
	}
	n := s.ledger.node(r.Doing.Node)
	s.replicas = append(s.replicas, newReplica(n, true))
	s.ledger.nodes[n].arriving++
	s.ledger.nodes[n].arrivingBytes += s.arrivalBytes(r, &s.ledger.nodes[n])
	if r.Desc.ID != ids.PlacementRange {
		s.ledger.hold(n, r, 1)
	}
	return true
}

// scanLeader counts the range for the node that leads it, or that is about to lead it.
func (s *survey) scanLeader(i int32) {
	r := &s.ranges[i]
	led := s.leaders[i]
	if r.Doing != nil && r.Doing.Kind == TransferLeader {
		led = s.ledger.node(r.Doing.Node)
	}
	if led < 0 {
		s.marks[i] |= leaderless
		return
	}
	a := &s.ledger.nodes[led]
	if s.marks[i]&learning != 0 && (r.Doing != nil || !s.copyStalled(r)) {
		for _, rep := range s.replicasOf(i) {
			if rep.learner() && !slices.Contains(r.CaughtUp, s.ledger.nodes[rep.node()].ID) {
				s.ledger.countSnapshot(led, rep.node(), s.marks[i]&misreplicated != 0)
			}
		}
	}
	if a.State != Up {
		s.drained = append(s.drained, i)
	}
	if r.Desc.ID != ids.PlacementRange {
		a.led++
		a.ledLoad += r.load()
	}
}

// scanSize finds ranges that may be split or merged.
func (s *survey) scanSize(i int32) {
	r := &s.ranges[i]
	if r.SplitKey != nil || r.HotKey || r.Bytes > s.ledger.historyLimit()+s.set.SplitBytes {
		s.large = append(s.large, i)
	}
	if i > 0 && r.trend != nil && s.spreadsLoad(i) {
		r.trend.BusyAt = s.now
	}
	if s.superseded(i) { // it will follow its neighbor, even if it cannot merge yet
		s.marks[i] |= unplaced
	}
	// Pairs do not overlap: of three small ranges in a row, the first two are merged.
	paired := len(s.small) > 0 && s.small[len(s.small)-1] == i-1
	if i > 0 && !paired && s.smallPair(i) {
		s.small = append(s.small, i)
		s.marks[i-1] |= merging
		s.marks[i] |= merging | unplaced
	}
}

// replicasOf returns the replicas of a range.
func (s *survey) replicasOf(i int32) []replica {
	return s.replicas[s.offsets[i]:s.offsets[i+1]]
}

// nodesOf appends the sorted nodes that have a replica of range i.
func (s *survey) nodesOf(i int32, nodes []int32) []int32 {
	for _, rep := range s.replicasOf(i) {
		nodes = append(nodes, rep.node())
	}
	slices.Sort(nodes)
	return nodes
}

func (s *survey) lostQuorum(i int32) bool {
	_, found := slices.BinarySearch(s.bySpareVoters[0], i)
	return found
}

func (s *survey) isPlacement(i int32) bool { return s.ranges[i].Desc.ID == ids.PlacementRange }

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}

// resize returns a slice of n elements, which it does not clear.
func resize[T any](s []T, n int) []T { return slices.Grow(s[:0], n)[:n] }

// copyStalled reports whether a range's learner has had long enough to catch up. Its snapshot then no longer takes a slot of
// the leader, and repairs avoid its node, so that one stuck node cannot hold up all others.
func (s *survey) copyStalled(r *Range) bool { return s.now-r.ChangedAt >= s.set.RepairAfter/5 }

// voterToReplace returns the voter of range i that a learner should replace. It returns the learner itself if
// there is none.
func (s *survey) voterToReplace(i int32, voters []int32, learner int32) int32 {
	r, o := &s.ranges[i], s.pools[i]
	// If the learner is there to prepare a merge, it replaces a voter on a node that the left neighbour lacks.
	leavers, joins := voters, false
	if outsiders := s.outsiders(i, voters); len(outsiders) > 0 && len(s.outsiders(i, []int32{learner})) == 0 {
		leavers, joins = outsiders, true
	}
	now := o.cost(voters)
	out, least, most := int32(-1), now, 0.0
	for _, v := range leavers {
		if r.Desc.ID == ids.PlacementRange && v == s.leaders[i] && !o.bars(v) {
			continue // the sequencer does not move only for balance
		}
		cost, relief := o.costInstead(voters, v, learner), s.ledger.relief(r, v, measures)
		if v == s.leaders[i] {
			relief -= s.ledger.inertia(r) // a leader should not move for a small gain
		}
		if cost < least || cost == least && (out < 0 || relief > most) {
			out, least, most = v, cost, relief
		}
	}
	if out < 0 || !joins && least == now && s.ledger.relief(r, out, byLoad) < s.ledger.relief(r, learner, byLoad)-s.ledger.slack(r) {
		return learner
	}
	return out
}

const (
	// A range below tinyBytes costs round trips rather than bandwidth to copy. So a node sends and receives
	// tinyPerMove times as many of these at once.
	tinyBytes   = 256 << 10
	tinyPerMove = 16
)

// copiesMax returns the number of snapshots in flight below which a node may send or receive range i.
func (s *survey) copiesMax(i int32) int {
	if s.ranges[i].Bytes < tinyBytes {
		return s.set.MovesPerNode * tinyPerMove
	}
	return s.set.MovesPerNode
}

// canCopy reports whether range i may be copied to a node now.
func (s *survey) canCopy(i, to int32) bool {
	l, limit, leader := s.ledger, s.copiesMax(i), s.leaders[i]
	return leader >= 0 && l.nodes[leader].out < limit && l.nodes[to].in < limit && l.canReceive(leader, to) && l.slotsLeft()
}

// canOvertake reports whether a repair of range i may begin although its nodes' slots are taken by other copies, which may
// last minutes. Each node has one more slot for that.
func (s *survey) canOvertake(i, to int32) bool {
	from, a, limit := &s.ledger.nodes[s.leaders[i]], &s.ledger.nodes[to], s.copiesMax(i)
	return !from.sendsRepair && !a.receivesRepair && from.out <= limit && a.in <= limit && s.ledger.slotsLeft() && s.fitsNow(i, to)
}

// hasLearner reports whether range i has a non-voting replica. Such a range cannot be merged.
func (s *survey) hasLearner(i int32) bool {
	learner := func(rep ids.ReplicaDesc) bool { return rep.Learner }
	return slices.ContainsFunc(s.ranges[i].Desc.Replicas, learner)
}

// hasReplica reports whether range i has a replica on a node.
func (s *survey) hasReplica(i, n int32) bool {
	return slices.ContainsFunc(s.replicasOf(i), func(st replica) bool { return st.node() == n })
}

// canSend reports whether the leader of range i may send another snapshot.
func (s *survey) canSend(i int32) bool {
	l := s.leaders[i]
	return l >= 0 && s.ledger.nodes[l].out < s.set.MovesPerNode
}

// countReplica counts a replica of range i that is added (1) or removed (-1).
func (s *survey) countReplica(i, node int32, sign float64) {
	if !s.isPlacement(i) {
		s.ledger.hold(node, &s.ranges[i], sign)
	}
	if s.ledger.places.at(node, 0) >= 0 {
		s.ledger.updateKey(node)
	}
}

// surplus returns the voter that a range with too many should lose. It is never the newest, which may have
// been added to replace the only other one.
func (s *survey) surplus(g *group) int32 {
	if outsiders := s.outsiders(g.i, g.voters); len(outsiders) > 0 {
		return outsiders[0]
	}
	newest := slices.MaxFunc(g.r.Desc.Replicas, func(a, b ids.ReplicaDesc) int { return cmp.Compare(a.Replica, b.Replica) })
	out, least, most := int32(-1), uint64(0), 0.0
	for _, v := range g.voters {
		if s.ledger.nodes[v].ID == newest.Node {
			continue
		}
		cost, relief := g.pool.cost(g.others(v)), s.ledger.relief(g.r, v, measures)
		if out < 0 || cost < least || cost == least && (relief > most || relief == most && out == g.leader) {
			out, least, most = v, cost, relief
		}
	}
	return out
}
