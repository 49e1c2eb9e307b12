package balancer

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer/trend"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Plan has the next steps.
type Plan struct {
	// Steps are sorted by urgency. A range has at most one.
	Steps []Step
	// Refusals are some refusals of each scheduler. Unlisted is the number of those that were left out.
	Refusals []Refusal
	Unlisted int
	// Arriving are new replicas that are still receiving data. Their moves resume once they have caught up.
	Arriving []Arrival
	// Waiting is the number of repairs that wait for snapshot slots or reserved space.
	Waiting int
	// AwaitsSizes is set if replicas have to move, but the plan lacks the moves because ranges are not measured yet.
	AwaitsSizes bool
	// Health counts the ranges with problems in the snapshot.
	Health Health
	// Moves are the unfinished moves, in progress or queued. The caller passes them on in the next Cluster.
	Moves map[ids.RangeID]*Move
	// HotSince is when each hot node began to need relief. The caller passes it on in the next Cluster.
	HotSince map[ids.NodeID]time.Duration
	// Trends are the averages of the figures up to this plan.
	Trends *trend.Trends
	// Divide asks the leaders of saturated ranges for a Range.Division into so many pieces.
	Divide map[ids.RangeID]int
	// Active are the ranges that Planner.Advance needs, in key order. It is empty if there are no moves.
	Active []ids.RangeID

	// headroom is each node's account.headroom, not counting the active ranges.
	headroom map[ids.NodeID]int
	// repairing are the nodes whose snapshot slots or space a repair waits for. They start no other moves.
	repairing map[ids.NodeID]bool
	// awaitsRelief is set while optional moves wait for the relief of hot nodes.
	awaitsRelief bool
	// recutting is set while busy ranges are getting new boundaries, or are about to.
	recutting bool
}

// Arrival is a new replica that is not up to date yet.
type Arrival struct {
	Range ids.RangeID
	Node  ids.NodeID
}

// Health counts ranges that do not have the right replicas.
type Health struct {
	// NoQuorum ranges cannot serve. TooFew ranges have fewer live voters than they should; they include those
	// without a quorum.
	NoQuorum, TooFew int
	// Moving ranges have a learner.
	Moving int
	// Displaced ranges have a voter that their rule excludes, because no eligible node accepts replicas now.
	Displaced int
}

// The names of the schedulers, as Settings.Paused, steps and refusals use them.
const (
	Finish       = "finish"
	Repair       = "repair"
	Drain        = "drain"
	Decommission = "decommission"
	SplitRanges  = "split"
	Spread       = "spread"
	Replicas     = "replicas"
	Hot          = "hot"
	Leaders      = "leaders"
	MergeRanges  = "merge"
)

// schedulers run in this order. Each sees the effect of the earlier ones' steps, and a range gets at most one step.
var schedulers = []struct {
	name string
	run  func(p *Planner)
}{
	{Finish, (*Planner).finish},
	{Repair, (*Planner).repair},
	{Drain, (*Planner).drain},
	{Decommission, (*Planner).decommission},
	{SplitRanges, (*Planner).split},
	{Spread, (*Planner).spread},
	{Replicas, (*Planner).balanceReplicas},
	{Hot, (*Planner).relieveHotNodes},
	{Leaders, (*Planner).balanceLeaders},
	{MergeRanges, (*Planner).merge},
}

// SchedulerNames returns the names of all schedulers.
func SchedulerNames() []string {
	names := make([]string, len(schedulers))
	for i := range schedulers {
		names[i] = schedulers[i].name
	}
	return names
}

// Schedulers returns the names of all schedulers, the most urgent first.
func Schedulers() (names []string) {
	for _, s := range schedulers {
		names = append(names, s.name)
	}
	return names
}

// MakePlan plans once. A caller that plans repeatedly should keep a Planner.
func MakePlan(c *Cluster) *Plan { return new(Planner).Plan(c) }

// Planner makes the successive plans of one cluster. It reuses memory between them, and remembers the trends of
// figures that are not exact (see Cluster.HotSince). It is not safe for concurrent use.
//
// Its methods are the schedulers. Their state is in the parts below, each of which uses only those above it.
type Planner struct {
	c      *Cluster
	set    *Settings
	ranges []Range
	// partial is set if the cluster lists only some of its ranges, so that the nodes' levels are unknown.
	partial bool
	// trends are those of the last plan, and observed is the memory of the ranges that refer to them.
	trends   *trend.Trends
	observed []Range

	ledger ledger
	pools  pools
	survey survey
	queue  moveQueue
	usage  usage
	layout layout
	draft  draft
}

// Plan returns the next steps for a cluster.
func (p *Planner) Plan(c *Cluster) *Plan {
	last, ranges := cmp.Or(c.Trends, p.trends), inKeyOrder(c.Ranges)
	if last == nil || c.HotSince == nil {
		last = trend.Resume(c.limits())
	}
	next := last.Next(c.Now)
	if c.HotSince != nil {
		p.observed = observe(ranges, p.observed, c.Settings.OnDemand, last, next)
		ranges = p.observed
	}
	if c.Now-next.Recut.At >= recutWithin { // not left to the split scheduler, which may be paused
		next.Recut.Keys = nil
	}
	p.survey.recut = next.Recut
	p.prepareWith(c, ranges, last.Limits)
	p.usage.measure(&p.ledger, &p.survey, last, next)
	p.usage.measureLeadership()
	p.usage.reviewLimits()
	p.trends, p.draft.plan.Trends = next, next
	p.findHotNodes()
	p.queue.predictRemovals()
	p.restoreCopysets()
	p.shed()
	p.placeLinked()
	p.balanceCounts()
	for n := range p.ledger.nodes {
		a := &p.ledger.nodes[n]
		a.headroom += max(int(p.set.Tolerance*a.quota/p.ledger.meanWeight), p.set.MovesPerNode)
	}
	for _, s := range schedulers {
		if s.name == Replicas { // the schedulers before it may find that a range is too large, and the later ones would move it
			p.halveForRelief()
			p.draft.begin(SplitRanges)
			p.halve()
		}
		if s.name == Leaders { // all other moves are queued by now
			p.joinReplicas()
			p.startMoves()
		}
		p.run(s.name, s.run)
	}
	p.queue.list(p.draft.plan)
	return p.draft.plan
}

func (p *Planner) run(name string, scheduler func(p *Planner)) {
	p.draft.begin(name)
	if p.set.Paused[name] {
		p.draft.refuse(-1, -1, "paused by an operator")
		return
	}
	scheduler(p)
}

// prepare surveys the nodes and ranges of a cluster.
func (p *Planner) prepare(c *Cluster) { p.prepareWith(c, inKeyOrder(c.Ranges), c.limits()) }

func (p *Planner) prepareWith(c *Cluster, ranges []Range, limits trend.Limits) {
	set := c.Settings.withDefaults()
	p.c, p.set, p.ranges, p.partial = c, &set, ranges, false
	p.ledger.open(c.Nodes, p.set, limits)
	p.ledger.openReservation(c)
	p.ledger.links = c.effectiveLinks()
	p.pools.open(&p.ledger, p.set, c.factor())
	p.survey.forecast, p.survey.byRate = c.forecast, c.Settings.SplitLoad != 0
	p.survey.scan(p.ranges, c.Now, p.set, &p.ledger, &p.pools)
	p.queue.resume(c.Moves, p.set, &p.ledger, &p.survey)
	p.draft.open(p.set, &p.ledger, &p.survey)
	p.draft.failed = c.FailedSteps
}

// inKeyOrder returns the ranges in key order. It copies them only if they are in another order. The placement
// group has an empty start and comes first.
func inKeyOrder(ranges []Range) []Range {
	sorted := true
	for i := 1; i < len(ranges) && sorted; i++ {
		sorted = bytes.Compare(ranges[i-1].Desc.Span.Start, ranges[i].Desc.Span.Start) <= 0
	}
	if sorted {
		return ranges
	}
	type start struct { // much cheaper to swap than a Range
		key []byte
		at  int
	}
	starts := make([]start, len(ranges))
	for i := range ranges {
		starts[i] = start{ranges[i].Desc.Span.Start, i}
	}
	slices.SortFunc(starts, func(a, b start) int { return cmp.Or(bytes.Compare(a.key, b.key), a.at-b.at) })
	out := make([]Range, len(ranges))
	for i, s := range starts {
		out[i] = ranges[s.at]
	}
	return out
}

// addLearner plans a new replica of range i and counts it, unless that is backing off or does not fit now.
func (p *Planner) addLearner(i, to int32, reason string) {
	if p.draft.backsOff(i, AddLearner) || !p.draft.reserve(i, to) {
		return
	}
	p.draft.step(i, Step{Kind: AddLearner, Node: p.ledger.nodes[to].ID, Reason: reason})
	p.ledger.nodes[to].in++
	p.ledger.countSnapshot(p.survey.leaders[i], to, p.draft.by == Repair)
	p.ledger.nodes[to].added++
	p.ledger.moves++
	if p.queue.goals[i] == nil { // a range with a queued move is already counted on its final nodes
		p.survey.countReplica(i, to, 1)
	} else {
		p.ledger.updateKey(to)
	}
}
