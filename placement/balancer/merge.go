package balancer

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// merge plans that small ranges absorb their right neighbours. Both must have replicas on the same nodes, so
// the right one first moves there. Larger ranges merge only if they already do.
func (p *Planner) merge() {
	p.ledger.setKeys(p.ledger.fill)
	for _, i := range p.survey.small {
		if p.draft.full() {
			p.draft.plan.Unlisted++
			continue
		}
		left, right := p.survey.marks[i-1], p.survey.marks[i]
		switch {
		case (left|right)&(hasStep|busy|leaderless) != 0:
		case p.queue.goals[i-1] != nil || p.queue.goals[i] != nil:
			p.draft.refuse(i, -1, "the merge is waiting for a move to finish")
		case (left|right)&(learning|misreplicated) != 0:
			p.draft.refuse(i, -1, "the merge is waiting until both ranges are fully replicated")
		case p.survey.hasLearner(i-1) || p.survey.hasLearner(i):
			p.draft.refuse(i, -1, "the merge is waiting until the learner member is promoted or removed")
		default:
			p.mergeOne(i)
		}
	}
	p.mergeLinked()
	p.mergeInPlace()
}

// mergeInPlace plans the merges of neighbors that are on the same nodes, and stay there.
func (p *Planner) mergeInPlace() {
	// The limit may be too high while the disk of some node is unknown.
	unknownDisk := func(a account) bool { return a.condition == unreachable }
	if !p.set.OnDemand || slices.ContainsFunc(p.ledger.nodes, unknownDisk) {
		return
	}
	const changing = hasStep | busy | leaderless | learning | misreplicated
	s := &p.survey
	// The nodes' shares are about to leave out that link, and may then need the boundaries of other ranges.
	if slices.ContainsFunc(s.linked, func(k linkedSpan) bool { return k.nearlyTogether }) {
		return
	}
	merged := map[*pool]*pool{} // the weights of each pool after the merges so far
	for i := int32(1); int(i) < len(p.ranges) && !p.draft.full(); i++ {
		if _, small := slices.BinarySearch(s.small, i); small { // merge has dealt with this pair
			continue
		}
		settled := (s.marks[i-1]|s.marks[i])&(changing|keptSmall) == 0
		moving := p.queue.goals[i-1] != nil || p.queue.goals[i] != nil
		if !settled || moving || !s.needlessBoundary(i) {
			continue
		}
		if after, ok := s.weightsAfterMerge(cmp.Or(merged[s.pools[i]], s.pools[i]), i); ok {
			merged[s.pools[i]] = after
			p.planMerge(i, "both ranges are on the same nodes")
		}
	}
}

// planMerge plans that range i is absorbed by its left neighbor, which is on the same nodes. Range i then serves nothing
// until every replica has responded, so one slow node would stall it.
func (p *Planner) planMerge(i int32, reason string) {
	right := p.ranges[i].Desc
	for _, rep := range p.survey.replicasOf(i) {
		if a := &p.ledger.nodes[rep.node()]; a.Unfit != "" {
			listed := i - 1 // a plan lists the pair once, but the explanation of either range needs the reason
			if right.ID == p.draft.focus {
				listed = i
			}
			p.draft.refuse(listed, rep.node(), "waiting: a merge needs every replica, and "+a.title()+" "+a.Unfit)
			return
		}
	}
	if p.draft.step(i-1, Step{Kind: Merge, Other: right.ID, OtherGeneration: right.Generation, Reason: reason}) {
		p.survey.marks[i] |= hasStep
	}
}

func (p *Planner) mergeOne(i int32) {
	left := &p.ranges[i-1]
	to, spread := p.survey.missingBeside(i)
	recut := p.survey.superseded(i)
	switch {
	case to < 0 && recut:
		p.planMerge(i, recutReason)
	case to < 0:
		p.planMerge(i, "both ranges are small")
	case p.draft.plan.awaitsRelief && !recut:
		p.draft.refuse(i, to, awaitingRelief)
	case p.ledger.limited(p.survey.pools[i]) && p.survey.pools[i].target == 1:
		// A single replica moves by way of two voters. In a cluster of two nodes both of them would stay.
		p.draft.refuse(i, to, "merging requires a move to this node, which would leave two voters and no fault tolerance")
	case p.ledger.nodes[to].ineligible != "":
		p.draft.refuse(i, to, "merging requires a move to this node, but "+p.ledger.nodes[to].ineligible)
	case p.survey.pools[i].bars(to):
		p.draft.refuse(i, to, "merging requires a move to this node, which the range's rule does not allow")
	case !spread:
		p.draft.refuse(i, to, "merging would reduce its spread across failure domains")
	case p.ledger.nodes[to].in >= p.set.MovesPerNode || !p.ledger.slotsLeft() || !p.survey.canSend(i):
		p.draft.waits++
		p.draft.refuse(i, to, "waiting to move for a merge: the nodes involved are at their snapshot limit")
	default:
		p.addLearner(i, to, fmt.Sprintf("colocating with the preceding range %d for a merge", left.Desc.ID))
	}
}

// missingBeside returns the next node that range i needs to have the nodes of its left neighbour. It returns
// -1 if the range has them. spread reports whether its replicas are then spread as well as now.
func (s *survey) missingBeside(i int32) (to int32, spread bool) {
	var voters []int32
	for _, st := range s.replicasOf(i) {
		voters = append(voters, st.node())
	}
	to = -1
	var least uint64
	for _, st := range s.replicasOf(i - 1) {
		n := st.node()
		if slices.Contains(voters, n) {
			continue
		}
		for _, out := range s.outsiders(i, voters) {
			cost := s.pools[i].costInstead(voters, out, n)
			if to < 0 || cost < least {
				to, least = n, cost
			}
		}
	}
	return to, least <= s.pools[i].cost(voters)
}

// outsiders returns the voters of range i on nodes that the left neighbour does not have. They have to leave
// before a merge.
func (s *survey) outsiders(i int32, voters []int32) (outsiders []int32) {
	if s.marks[i]&merging == 0 {
		return nil
	}
	if _, ok := slices.BinarySearch(s.small, i); !ok {
		return nil
	}
	for _, v := range voters {
		if !slices.Contains(s.replicasOf(i-1), newReplica(v, false)) {
			outsiders = append(outsiders, v)
		}
	}
	return outsiders
}

// smallPair reports whether range i should be merged with its left neighbor, even if it has to move for that.
func (s *survey) smallPair(i int32) bool {
	if s.superseded(i) {
		return s.staysSmall(i) && s.mergeable(i)
	}
	small := s.ranges[i-1].Bytes+s.ranges[i].Bytes < s.set.MergeBytes
	if !small || !s.staysSmall(i) {
		return false
	}
	return s.rested(i) && s.mergeable(i)
}

// needlessBoundary reports whether range i and its left neighbor are on the same nodes, and would not be split again.
func (s *survey) needlessBoundary(i int32) bool {
	l, r := &s.ranges[i-1], &s.ranges[i]
	elsewhere := func(rep replica) bool { return !s.hasReplica(i-1, rep.node()) }
	switch {
	case !s.staysSmall(i):
		return false
	case s.pools[i].needsPieces:
		return false
	case s.pools[i-1] != s.pools[i] || slices.ContainsFunc(s.replicasOf(i), elsewhere):
		return false
	case s.hasLearner(i-1) || s.hasLearner(i):
		return false
	case l.Pinned || r.Pinned:
		return false
	case !ids.UserSpace.Covers(r.Desc.Span):
		return false
	}
	due := r.Inherited || s.rested(i)
	return due && s.mergeable(i)
}

// rested reports whether the boundary at the start of range i has been neither new nor needed for load for MergeAfter.
func (s *survey) rested(i int32) bool {
	l, r := &s.ranges[i-1], &s.ranges[i]
	if r.trend != nil && s.now-r.trend.BusyAt < s.set.MergeAfter {
		return false
	}
	return s.now-max(l.SplitAt, r.SplitAt) >= s.set.MergeAfter
}

// mergeable reports whether range i may be merged with its left neighbor now. Both must be measured, and no operator,
// rule, load or leases may need the boundary. Linked ranges merge only with each other, which mergeLinked plans.
func (s *survey) mergeable(i int32) bool {
	l, r := &s.ranges[i-1], &s.ranges[i]
	switch {
	case l.Unmeasured || r.Unmeasured:
		return false
	case r.Kept || s.set.Paused[MergeRanges]:
		return false
	case s.spreadsLoad(i):
		return false
	case 4*(l.Leases+r.Leases) > SplitLeases(s.set.SplitLoad):
		return false
	case l.LeasedBytes+r.LeasedBytes > mergeShare*LeasedBytesMax:
		return false
	case !adjacent(l.Desc, r.Desc):
		return false
	case (s.marks[i-1]|s.marks[i])&(straddles|linked) != 0:
		return false
	case s.linkOf(i-1) != s.linkOf(i):
		return false // unrelated keys would dilute the link until it ends, and a later split would find it again
	}
	return !s.set.Rules.IsBoundary(r.Desc.Span.Start)
}

// adjacent reports whether the right range continues the left one within the same keyspace.
func adjacent(left, right *ids.Descriptor) bool {
	if left.ID == ids.PlacementRange || right.ID == ids.PlacementRange {
		return false
	}
	sameKeyspace := ids.SystemSpan.Covers(left.Span) == ids.SystemSpan.Covers(right.Span)
	return sameKeyspace && bytes.Equal(left.Span.End, right.Span.Start)
}
