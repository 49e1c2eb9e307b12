package balancer

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/placement/balancer/trend"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// The pieces of a division suit the nodes that the cluster had then. Six pieces cannot load eight nodes evenly, and halving
// some of them does not help. So if no placement of the pieces could be even, they are recut into one for each node:
//
//	before    |   1   |   2   |   3   |
//	split     |  1  |1|  2|2  |3|  3  |     at keys that the leaders sample, as for a division
//	merge     |     |     |     |     |     across the old boundaries (merge.go)
//
// Only a change in the number of nodes allows a recut. Boundaries that followed a shifting load would cost more copies than
// they save. They are chosen once and kept in the trends, because costs are unreliable while ranges change. If they are lost
// with the placement leader, its successor leaves the ranges as they are.
//
// Only small ranges are recut, because the merges copy much of their data. Large ones are halved and moved (halve.go).

const (
	// recutWithin is the time after which an incomplete recut is given up, and a complete one may be corrected.
	recutWithin = 5 * time.Minute
	// steadyAfter is how long pieces must have been left alone before their average costs can be compared.
	steadyAfter = 2 * divideAgainAfter
	// piecesPerNodeMax excludes load that is spread over many ranges, which transfers and moves can even out.
	piecesPerNodeMax = 2
)

// busyRun is a sequence of adjacent ranges that has nearly all the load of its nodes.
type busyRun struct {
	pieces []int32
	load   float64
	// nodes is the number of nodes that should share the load.
	nodes int
}

func (b *busyRun) share() float64 { return b.load / float64(b.nodes) }

// recut continues the recut that is under way, or begins one if pieces have been uneven for some time.
func (p *Planner) recut() {
	trends := p.usage.trends
	if trends.Recut.Keys == nil {
		run := p.findUnevenRun()
		if run == nil {
			trends.EvenAt = p.c.Now
			return
		}
		if !p.beginRecut(run) {
			return
		}
	}
	trends.EvenAt = p.c.Now
	p.continueRecut()
}

// findUnevenRun returns ranges that need a recut, or nil.
func (p *Planner) findUnevenRun() *busyRun {
	if !p.mayRecut() {
		return nil
	}
	s := &p.survey
	var pieces []int32
	for i := range int32(len(p.ranges)) {
		if !s.recuttable(i) {
			continue
		}
		pieces = append(pieces, i)
		if int(i)+1 < len(p.ranges) && s.recuttable(i+1) && s.boundaryMayMove(i+1) {
			continue
		}
		if run := p.busyRunIn(pieces); run != nil && p.isUneven(run) {
			return run
		}
		pieces = pieces[:0]
	}
	return nil
}

// mayRecut reports whether the settings and the state of the cluster call for one busy range per node.
func (p *Planner) mayRecut() bool {
	trends := p.usage.trends
	switch {
	case p.c.HotSince == nil: // the next plan would not remember the new boundaries
		return false
	case !p.resizedSinceRecut() && !p.mayCorrectRecut():
		return false
	case !p.set.OnDemand || p.survey.byRate || p.mergesArePaused():
		return false
	case p.set.LeaderPolicy != LeadersSpread || p.set.confined():
		return false
	case p.c.Now-max(trends.AwayAt, trends.ResizedAt) < divideAgainAfter:
		return false
	}
	isLearner := func(a account) bool { return a.isLearner }
	if slices.ContainsFunc(p.ledger.nodes, isLearner) { // its replicas prevent merges until it is promoted
		return false
	}
	saturated := func(a account) bool { return a.utilization() >= saturatedFrom }
	return slices.ContainsFunc(p.ledger.nodes, saturated)
}

func (p *Planner) resizedSinceRecut() bool { return p.usage.trends.ResizedAt > p.usage.trends.Recut.At }

// mayCorrectRecut reports whether the result of the last recut is still being checked. Overloaded leaders understate their
// load, so the first boundaries may be off.
func (p *Planner) mayCorrectRecut() bool {
	last := &p.usage.trends.Recut
	return !last.IsCorrection && p.c.Now-last.At < 2*recutWithin
}

// mergesArePaused reports whether an operator has paused merges, or the moves that they need.
func (p *Planner) mergesArePaused() bool { return p.set.Paused[MergeRanges] || p.set.Paused[Finish] }

// recuttable reports whether range i is cheap to copy, and free to move.
func (s *survey) recuttable(i int32) bool {
	r := &s.ranges[i]
	switch {
	case s.isPlacement(i) || !ids.UserSpace.Covers(r.Desc.Span):
		return false
	case r.Pinned || r.Scattered || !s.pools[i].hasChoice() || s.marks[i]&linked != 0:
		return false
	}
	return !r.Unmeasured && !s.exceedsSmall(r)
}

// boundaryMayMove reports whether neither an operator nor a rule needs the boundary at the start of range i.
func (s *survey) boundaryMayMove(i int32) bool {
	r := &s.ranges[i]
	if r.Kept || s.set.Rules.IsBoundary(r.Desc.Span.Start) {
		return false
	}
	return adjacent(s.ranges[i-1].Desc, r.Desc)
}

// busyRunIn returns adjacent ranges without the quiet ones at their ends. It returns nil if they are no busyRun.
func (p *Planner) busyRunIn(pieces []int32) *busyRun {
	quiet := func(i int32) bool { return p.ranges[i].leaderWork() < vacantBelow*p.ledger.ledLoadMean }
	for len(pieces) > 0 && quiet(pieces[0]) {
		pieces = pieces[1:]
	}
	for len(pieces) > 0 && quiet(pieces[len(pieces)-1]) {
		pieces = pieces[:len(pieces)-1]
	}
	if len(pieces) < 2 || p.survey.leaders[pieces[0]] < 0 {
		return nil
	}
	nodes, total := p.survey.sharers(pieces[0])
	if !p.suitEqualShares(nodes, pieces) {
		return nil
	}
	run := &busyRun{pieces: pieces, nodes: len(nodes)}
	reported := 0.0
	for _, i := range pieces {
		run.load += p.ranges[i].leaderWork()
		reported += p.ranges[i].Cost
	}
	if len(pieces) > piecesPerNodeMax*run.nodes || reported < (1-p.set.LeaderTolerance)*total {
		return nil
	}
	return run
}

// suitEqualShares reports whether each of the nodes could take a piece, and serve it about as well as most others. A piece that
// overloads a weak node would be too large to add to any other.
func (p *Planner) suitEqualShares(nodes, pieces []int32) bool {
	var cpus []float64
	for _, n := range nodes {
		a := &p.ledger.nodes[n]
		hasRoom := func(i int32) bool { return p.survey.hasReplica(i, n) || p.survey.fits(i, n) }
		if a.ineligible != "" || !slices.ContainsFunc(pieces, hasRoom) {
			return false
		}
		cpus = append(cpus, a.CPUs)
	}
	slices.Sort(cpus)
	return len(cpus) > 0 && cpus[0] >= spareBelow*cpus[len(cpus)/2]
}

// isUneven reports whether a node is saturated by more than its share of a run, and no other leaders would change that.
func (p *Planner) isUneven(run *busyRun) bool {
	if run.nodes > len(run.pieces) && run.nodes > batchesFor(run.load, p.c.Latency) {
		return false
	}
	levels := p.bestLevels(run)
	// Sampled keys may be off by about the tolerance, so a recut is sure to gain only from twice that. A node without work
	// proves that the number of pieces is wrong.
	excess := 2 * p.set.LeaderTolerance
	leavesNodeIdle := slices.Min(levels) < vacantBelow*run.share()
	if leavesNodeIdle || p.mayCorrectRecut() {
		excess = p.set.LeaderTolerance
	}
	limit := (1 + excess) * run.share()
	if slices.Max(levels) <= limit {
		return false
	}
	for n := range int32(len(p.ledger.nodes)) {
		a := &p.ledger.nodes[n]
		leadsTooMuch := a.ledLoad > limit || p.ledger.isReserved(n) && p.usage.leadsLoad()
		if leadsTooMuch && a.utilization() >= saturatedFrom {
			return true
		}
	}
	return false
}

// bestLevels returns about what each node would lead if any node could lead any piece.
func (p *Planner) bestLevels(run *busyRun) []float64 {
	var loads []float64
	for _, i := range run.pieces {
		loads = append(loads, p.ranges[i].leaderWork())
	}
	slices.Sort(loads)
	levels := make([]float64, run.nodes)
	for _, load := range slices.Backward(loads) {
		emptiest := slices.Index(levels, slices.Min(levels))
		levels[emptiest] += load
	}
	return levels
}

// beginRecut chooses the new boundaries of a run, and reports whether it could do so yet.
func (p *Planner) beginRecut(run *busyRun) bool {
	trends, plan := p.usage.trends, p.draft.plan
	refuse := func(text string) {
		why := fmt.Sprintf("%d busy ranges cannot load %d nodes evenly", len(run.pieces), run.nodes)
		p.draft.refuse(run.pieces[0], -1, why+", but "+text)
	}
	corrects := !p.resizedSinceRecut()
	if corrects && p.c.Now-trends.Recut.At < recutWithin {
		refuse("their boundaries were changed recently")
		return false
	}
	plan.recutting = true
	if p.c.Now-trends.EvenAt < seconds(saturatedSeconds) || !p.isSteady(run) {
		refuse("new boundaries wait until their load is steady")
		return false
	}
	keys, obstacle := p.evenBoundaries(run)
	if obstacle != "" {
		plan.recutting = false
		trends.EvenAt = p.c.Now // a division needs fewer keys, and gets its turn before the next attempt
		refuse(obstacle)
		return false
	}
	if keys == nil {
		for _, i := range run.pieces {
			p.askForKeys(i, cost.PiecesMax)
		}
		refuse("their leaders are still sampling split keys")
		return false
	}
	first, final := p.ranges[run.pieces[0]].Desc, p.ranges[run.pieces[len(run.pieces)-1]].Desc
	span := ids.Span{Start: first.Span.Start, End: final.Span.End}
	trends.Recut = trend.Recut{At: p.c.Now, IsCorrection: corrects, Span: span, Keys: keys}
	return true
}

// isSteady reports whether the pieces of a run have come to rest.
func (p *Planner) isSteady(run *busyRun) bool {
	const changing = busy | learning | misreplicated | leaderless | merging
	for _, i := range run.pieces {
		r := &p.ranges[i]
		if p.survey.marks[i]&changing != 0 || p.queue.goals[i] != nil || p.survey.hasLearner(i) {
			return false
		}
		if p.c.Now-max(r.ChangedAt, r.SplitAt, r.LeaderSince) < steadyAfter {
			return false
		}
	}
	return true
}

// evenBoundaries returns the keys that cut a run into equal shares. Each is the nearest of those that divide a piece into
// cost.PiecesMax parts. If there are no keys and no obstacle, some leader has yet to respond.
func (p *Planner) evenBoundaries(run *busyRun) (keys [][]byte, obstacle string) {
	before, next := 0.0, 1
	for _, i := range run.pieces {
		r := &p.ranges[i]
		for ; next < run.nodes && float64(next)*run.share() < before+r.leaderWork(); next++ {
			fraction := (float64(next)*run.share() - before) / r.leaderWork()
			key, obstacle := r.keyAfter(int(math.Round(fraction * cost.PiecesMax)))
			if key == nil {
				return nil, obstacle
			}
			keys = append(keys, key)
		}
		before += r.leaderWork()
	}
	return slices.CompactFunc(keys, bytes.Equal), ""
}

// keyAfter returns the key that has so many of the range's cost.PiecesMax equal parts below it, if that is known.
func (r *Range) keyAfter(parts int) (key []byte, obstacle string) {
	switch {
	case parts == 0:
		return r.Desc.Span.Start, ""
	case parts == cost.PiecesMax:
		return r.Desc.Span.End, ""
	case r.Division == nil:
		return nil, ""
	case len(r.Division.Keys) == 0:
		return nil, r.Division.Obstacle
	}
	keys := trend.KeysInside(r.Desc.Span, r.Division.Keys)
	if len(keys) != cost.PiecesMax-1 {
		return nil, "their requests do not divide into equal parts"
	}
	return keys[parts-1], ""
}

// continueRecut plans the splits at the new boundaries. It ends the recut once the old ones are gone too.
func (p *Planner) continueRecut() {
	recut := &p.usage.trends.Recut
	if p.recutIsOverruled() {
		recut.Keys = nil
		return
	}
	p.survey.recut = *recut
	complete := true
	for i := range int32(len(p.ranges)) {
		span := p.ranges[i].Desc.Span
		if !recut.Covers(span) {
			continue
		}
		keys := trend.KeysInside(span, recut.Keys)
		if len(keys) > 0 || p.survey.superseded(i) {
			complete = false
		}
		maySplit := p.survey.marks[i]&(hasStep|busy|learning|leaderless) == 0 && !p.draft.full()
		if len(keys) > 0 && maySplit {
			p.draft.step(i, Step{Kind: Split, Key: keys[0], MoreKeys: keys[1:], Reason: recutReason})
		}
	}
	if complete {
		recut.Keys = nil
		return
	}
	p.draft.plan.recutting = true
}

// recutIsOverruled reports whether an operator has since paused the merges of the recut, or pinned one of its ranges.
func (p *Planner) recutIsOverruled() bool {
	pinned := func(r Range) bool { return r.Pinned && p.usage.trends.Recut.Covers(r.Desc.Span) }
	return p.mergesArePaused() || slices.ContainsFunc(p.ranges, pinned)
}

const recutReason = "gives each node an equal part of the load"

// superseded reports whether range i and its left neighbor belong to the same piece of a recut.
func (s *survey) superseded(i int32) bool {
	if s.recut.Keys == nil || i == 0 || !adjacent(s.ranges[i-1].Desc, s.ranges[i].Desc) {
		return false
	}
	both := ids.Span{Start: s.ranges[i-1].Desc.Span.Start, End: s.ranges[i].Desc.Span.End}
	return s.recut.Covers(both) && len(trend.KeysInside(both, s.recut.Keys)) == 0
}
