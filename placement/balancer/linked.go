package balancer

import (
	"bytes"
	"fmt"
	"slices"
	"sort"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer/link"
)

// Txns over linked keys (package link) are much slower across ranges than within one. So a linked span is kept together if
// it is one range, or could be:
//
//	apart ──── no obstacle for MergeAfter ────► together ── linked for MergeAfter ──► moved to its home, and merged
//	  ▲                                            │
//	  └── split for size, space, leases or load ───┘
//
// Ranges that are apart are balanced like any others. Those that are together have the mark linked: they are not halved for
// balance, and no layout counts them. This file decides which is which, and gather.go moves and merges them.

// linkedSpan is a link, and its ranges.
type linkedSpan struct {
	*link.Link
	// The ranges have the indexes [from, to). whole has their sums.
	from, to int32
	whole    rangeSize
	// apart is why they are not kept together, or "".
	apart string
	// nearlyTogether is set if they are apart only for a past obstacle, and for at most another MergeAfter.
	nearlyTogether bool
	// home has the sorted nodes on which several ranges that are together should merge.
	home []int32
}

func (k *linkedSpan) single() bool { return k.to-k.from == 1 }

// scanLinks finds the ranges of each link, and marks those that are kept together.
func (s *survey) scanLinks() {
	links := s.ledger.links.Links
	for at := range links {
		k, complete := s.rangesOf(&links[at])
		if !complete {
			continue
		}
		if !k.single() {
			k.home = s.homeOf(&k)
			k.apart = s.whyApart(&k)
		}
		for i := k.from; i < k.to && k.apart == ""; i++ {
			s.marks[i] |= linked | unplaced
		}
		s.linked = append(s.linked, k)
	}
}

// rangesOf returns a link with its ranges. complete is false if the snapshot has only some of them, or is newer than the link.
func (s *survey) rangesOf(l *link.Link) (k linkedSpan, complete bool) {
	first := sort.Search(len(s.ranges), func(i int) bool { return bytes.Compare(s.ranges[i].Desc.Span.Start, l.Span.Start) >= 0 })
	k = linkedSpan{Link: l, from: int32(first), to: int32(first)}
	for next := l.Span.Start; !bytes.Equal(next, l.Span.End); k.to++ {
		if int(k.to) == len(s.ranges) || !bytes.Equal(s.ranges[k.to].Desc.Span.Start, next) {
			return k, false
		}
		k.whole.add(&s.ranges[k.to])
		next = s.ranges[k.to].Desc.Span.End
	}
	return k, true
}

const apartForLoad = "their boundaries spread load that mostly crosses none"

// whyApart returns why the ranges of a link should not become one, or "". Sizes and load fluctuate, so an obstacle counts
// until it has been gone for MergeAfter, and load for a day. Otherwise the ranges would move back and forth.
func (s *survey) whyApart(k *linkedSpan) string {
	why := s.obstacle(k)
	t := s.ranges[k.from].trend
	if t == nil {
		return why
	}
	left := t.ApartAt + s.obstacleLasts(t.Obstacle) - s.now
	if why != "" && s.obstacleLasts(why) >= left {
		t.ApartAt = s.now
		t.Obstacle = why
	}
	if why != "" || left <= 0 {
		return why
	}
	k.nearlyTogether = left <= s.set.MergeAfter
	return fmt.Sprintf("they wait another %s after the end of this obstacle: %s", humanize.Duration(left), t.Obstacle)
}

// obstacleLasts returns how long an obstacle counts after its end. It follows the current settings, so that lowering MergeAfter
// also shortens a wait that has begun.
func (s *survey) obstacleLasts(obstacle string) time.Duration {
	if obstacle == apartForLoad {
		return max(s.set.day(), s.set.MergeAfter)
	}
	return s.set.MergeAfter
}

// obstacle returns what keeps the ranges of a link from merging now, apart from faults and changes in progress.
func (s *survey) obstacle(k *linkedSpan) string {
	ranges := s.ranges[k.from:k.to]
	var leased uint64
	for i := range ranges {
		leased += ranges[i].LeasedBytes
	}
	held := func(r Range) bool { return r.Pinned || r.Scattered }
	switch {
	case !s.ledger.linkedLimit(stagingLimit{}).leavesRoom(k.whole):
		return "together they are too large for one range"
	case float64(leased) > mergeShare*LeasedBytesMax:
		return "together they have too many leased keys"
	case s.set.Paused[MergeRanges]:
		return "the merge scheduler is paused"
	case slices.ContainsFunc(ranges, held) || s.hasFixedBoundary(k):
		return "an operator or a rule keeps them where they are"
	case s.needsBoundariesForLoad(k):
		return apartForLoad
	case k.home == nil:
		return "too few nodes or failure domains have the disk space and the staging space for all of them"
	}
	return ""
}

func (s *survey) hasFixedBoundary(k *linkedSpan) bool {
	for i := k.from; i < k.to; i++ {
		r := &s.ranges[i]
		fixed := i > k.from && (r.Kept || s.set.Rules.IsBoundary(r.Desc.Span.Start))
		if fixed || s.marks[i]&straddles != 0 {
			return true
		}
	}
	return false
}

// needsBoundariesForLoad reports whether load would divide the ranges of a link again after a merge. Being busy is not
// enough, because much of that work may be two-phase commit, which the merge ends.
func (s *survey) needsBoundariesForLoad(k *linkedSpan) bool {
	var load, worker, writes, requests float64
	var busy, byRate, strained bool
	for i := k.from; i < k.to; i++ {
		r := &s.ranges[i]
		load += r.load()
		worker += r.Worker
		writes += r.Writes
		requests += r.Writes + r.Reads
		busy = busy || i > k.from && s.tooCostlyToMerge(i)
		if leader := s.leaders[i]; leader >= 0 {
			byRate = byRate || s.splitsByRate(i)
			strained = strained || s.ledger.nodes[leader].utilization() >= saturatedFrom/2
		}
	}
	if !busy && load < costlyFrom*s.ledger.splitLoad {
		return false
	}
	if k.Divisible || byRate {
		return true
	}
	// No division has been seen, so it has to be foreseen. A Txn costs more than a get, so its share of the requests
	// understates its share of the work.
	mostlyReads := k.Share()*writes < crossing.Max/2*requests
	maySaturate := strained || load >= saturatedFrom/2*s.ledger.capacity || worker >= mergeShare*saturatedFrom
	return mostlyReads && maySaturate
}

// homeOf returns the nodes that have most of a link's data, among those that could hold it as one range. It returns nil if
// there are too few, or if they lack a failure domain. A node that is only away for a while counts, and gather waits for it.
func (s *survey) homeOf(k *linkedSpan) (home []int32) {
	held := make([]float64, len(s.ledger.nodes))
	for i := k.from; i < k.to; i++ {
		for _, rep := range s.replicasOf(i) {
			held[rep.node()] += float64(s.ranges[i].liveBytes()) + 1
		}
	}
	keys := make([]float64, s.ledger.known)
	for n := range int32(len(keys)) {
		keys[n] = keyNone
		if s.mayHold(k, n) {
			keys[n] = -held[n]
		}
	}
	o := s.pools[k.from]
	for range o.target {
		best := o.findBy(len(keys), home, func(n int32) float64 { return keys[n] })
		if !best.exists() {
			return nil
		}
		home = append(home, best.node)
	}
	if o.cost(home) > o.leastCosts[o.target] {
		return nil
	}
	slices.Sort(home)
	return home
}

// mayHold reports whether node n could have all keys of a link as one range, which would not soon be split again. The answer
// must not change as the copies arrive, although they lower the staging space of a node with a quota.
func (s *survey) mayHold(k *linkedSpan, n int32) bool {
	a := &s.ledger.nodes[n]
	eligible := a.member() && !a.short && !s.pools[k.from].bars(n)
	if !eligible || !s.ledger.linkedLimitOn(a.Node).leavesRoom(k.whole) {
		return false
	}
	var missing uint64
	for i := k.from; i < k.to; i++ {
		if !s.hasReplica(i, n) {
			missing += a.SpaceFor(&s.ranges[i])
		}
	}
	fits := missing == 0 || float64(missing) <= a.spare(s.set.FreeMin)
	return fits && s.ledger.linkedLimit(a.stagingAfter(missing)).leavesRoom(k.whole)
}

// stagingAfter returns the limit of a node's ranges once it has received some bytes.
func (n *Node) stagingAfter(received uint64) stagingLimit {
	after := *n
	after.FreeBytes -= min(received, after.FreeBytes)
	if after.staging() == 0 {
		return stagingLimit{}
	}
	return stagingLimit{bytes: max(after.staging(), uint64(stagingKiBMin.Get())<<10), node: n}
}

// keepingWhole returns a place for a new replica of range i beside others. That is best, unless the range is linked, would be
// split there for lack of staging space, and an equally well spread node can hold it.
func (s *survey) keepingWhole(i int32, others []int32, best spot) spot {
	r, o := &s.ranges[i], s.pools[i]
	holds := func(n int32) bool {
		a := &s.ledger.nodes[n]
		staging := a.stagingAfter(a.SpaceFor(r))
		return staging.lower(r.Stored()) == r.Stored() && r.liveBytes() <= s.ledger.linkedLimitOn(a.Node).live
	}
	if s.marks[i]&linked == 0 || !best.exists() {
		return best
	}
	if s.hasReplica(i, best.node) || holds(best.node) {
		return best
	}
	roomy := o.findBy(s.ledger.known, others, func(n int32) float64 {
		hasRoom := holds(n) && s.fits(i, n)
		if !hasRoom || s.hasReplica(i, n) || s.excludes(i, n) {
			return keyNone
		}
		return o.places.keyOf(n)
	})
	if roomy.exists() && roomy.cost <= best.cost {
		return roomy
	}
	return best
}

// untilMerge returns how long the ranges of a link still wait before they move and merge. A new link may be only a burst,
// and a new boundary may have a reason that the survey cannot see, such as a repair that needed a smaller piece.
func (s *survey) untilMerge(k *linkedSpan) time.Duration {
	wait := s.set.MergeAfter - s.ledger.links.At.Sub(k.Since)
	for i := k.from; i < k.to; i++ {
		wait = max(wait, s.set.MergeAfter-(s.now-s.ranges[i].SplitAt))
	}
	return max(wait, 0)
}

// linkOf returns the link that has range i, or nil.
func (s *survey) linkOf(i int32) *linkedSpan {
	at := slices.IndexFunc(s.linked, func(k linkedSpan) bool { return k.from <= i && i < k.to })
	if at < 0 {
		return nil
	}
	return &s.linked[at]
}
