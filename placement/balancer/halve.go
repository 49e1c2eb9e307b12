package balancer

import (
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A split copies nothing, so a large range is halved before it moves if only a part of it has to. There are three reasons:
// a node holds less than half its share (weights.go), the range fits on no disk, or it loads a hot node. While the reason
// lasts, the pieces do not merge. A linked range (linked.go) is halved only to fit.

// halfWorkMin is the utilization of a hot node from which a range's load is worth narrowing down.
const halfWorkMin = 0.1

// halvable reports whether range i may be halved now, or as soon as its leader has found its middle.
func (s *survey) halvable(i int32) bool {
	r := &s.ranges[i]
	if !s.set.OnDemand || s.marks[i]&leaderless != 0 || !ids.UserSpace.Covers(r.Desc.Span) {
		return false
	}
	if r.Pinned && s.marks[i]&misreplicated == 0 { // a pin does not hold up a repair
		return false
	}
	if !s.exceedsSmall(r) {
		return false
	}
	if s.forecast { // it needs no split key
		return true
	}
	searching := s.now-max(r.SplitAt, r.ChangedAt, r.LeaderSince) < divideAgainAfter
	return !s.set.Paused[SplitRanges] && (r.SplitKey != nil || searching)
}

// exceedsSmall reports whether a range has so much data that only the necessary part of it should be copied.
func (s *survey) exceedsSmall(r *Range) bool {
	return r.liveBytes() > s.set.SplitBytes || r.Bytes > HistoryFactor*s.set.SplitBytes
}

// wantHalf asks the split scheduler to halve range i, and reports whether it can. In any case, the range does not merge.
func (s *survey) wantHalf(i int32, reason string) bool {
	s.marks[i] |= keptSmall
	if !s.halvable(i) {
		return false
	}
	if s.halves[i] == "" {
		s.halves[i] = reason
	}
	return true
}

// halveToFit asks to halve range i, if a node that would suit it has room only for a small range. It reports whether the
// range will be halved.
func (s *survey) halveToFit(i int32, suits func(n int32) bool) bool {
	for n := range int32(s.ledger.known) {
		a := &s.ledger.nodes[n]
		if a.ineligible != "" || s.pools[i].bars(n) || s.hasReplica(i, n) {
			continue
		}
		onlySmallFits := !s.fits(i, n) && a.spare(s.set.FreeMin) >= float64(s.set.SplitBytes)
		if onlySmallFits && suits(n) {
			return s.wantHalf(i, "the range is too large for the free space on "+a.title())
		}
	}
	return false
}

// halveForRelief narrows down the load of hot nodes while they wait for their ranges to move, so that the moves copy
// little quiet data.
func (p *Planner) halveForRelief() {
	if !p.set.OnDemand || p.set.Paused[Hot] || len(p.draft.plan.HotSince) == 0 {
		return
	}
	u := &p.usage
	for i := range int32(len(p.ranges)) {
		if !p.survey.pools[i].hasChoice() || p.survey.marks[i]&linked != 0 {
			continue
		}
		movable := p.queue.goals[i] == nil && p.survey.marks[i]&anchored == 0
		for _, rep := range p.survey.replicasOf(i) {
			n := rep.node()
			if !p.hotFor(n, 0) {
				continue
			}
			p.survey.marks[i] |= keptSmall
			staysHot := p.hotFor(n, u.patience(n)/3)
			utilization := u.workOn(i, n, u.leaderOf(i)) * u.scale[n]
			if movable && staysHot && utilization >= halfWorkMin {
				p.survey.wantHalf(i, "a part of the range has to relieve "+p.ledger.nodes[n].title())
			}
		}
	}
}

// halve plans the splits that wantHalf has asked for.
func (p *Planner) halve() {
	if p.survey.forecast { // it halves them by itself
		return
	}
	for _, i := range slices.Sorted(maps.Keys(p.survey.halves)) {
		switch reason := p.survey.halves[i]; {
		case p.draft.full():
			p.draft.plan.Unlisted++
		case p.survey.marks[i]&(hasStep|busy) != 0:
		case p.ranges[i].SplitKey == nil || p.ranges[i].Unmeasured:
			p.draft.refuse(i, -1, "waiting for its leader to find its middle: "+reason)
			p.survey.marks[i] |= hasStep // a move would copy both halves
		default:
			p.splitAt(i, p.ledger.cheapestKey(&p.ranges[i]), reason)
		}
	}
}
