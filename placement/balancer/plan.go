package balancer

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Plan has the next steps.
type Plan struct {
	// Steps are sorted by urgency. A range has at most one.
	Steps []Step
	// Refusals are some refusals of each scheduler. Unlisted is the number of those that were left out.
	Refusals []Refusal
	Unlisted int
	// Arriving are new replicas that get their data. Their moves go on when they are up to date.
	Arriving []Arrival
	// Waiting is the number of repairs that begin when nodes can take and send more snapshots.
	Waiting int
	// Health counts the ranges with problems in the snapshot.
	Health Health
	// Moves are the unfinished moves, in progress or queued. The caller passes them on in the next Cluster.
	Moves map[ids.RangeID]*Move
	// HotSince says since when each node has had too many writes. The caller passes it on in the next Cluster.
	HotSince map[ids.NodeID]time.Duration
	// Active are the ranges that Planner.Advance needs, in key order. It is empty if there are no moves.
	Active []ids.RangeID

	// headroom is that of each node, without the active ranges.
	headroom map[ids.NodeID]int
	// repairing are the nodes whose snapshot slots a repair waits for. They start no other moves.
	repairing map[ids.NodeID]bool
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

// schedulers run in this order. The steps of one count for all after it, and a range gets one step at most.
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
	{Hot, (*Planner).balanceWrites},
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

const (
	// refusalsMax bounds the refusals of one scheduler that a plan lists.
	refusalsMax = 10
	// waitsMax bounds the ranges without a free place that a scheduler looks at. It leaves the rest for the
	// next plan, because they wait for the same few nodes.
	waitsMax = 20_000
)

// MakePlan plans once. A caller that plans repeatedly should keep a Planner, which reuses its memory.
func MakePlan(c *Cluster) *Plan { return new(Planner).Plan(c) }

// Planner makes plans. It reuses memory between them, but no plan depends on an earlier one. It is not safe
// for concurrent use.
type Planner struct {
	c      *Cluster
	set    Settings
	ranges []Range
	// focus and focusNode are the range or node to explain. All its refusals are listed.
	focus     ids.RangeID
	focusNode ids.NodeID

	nodes  []account
	index  map[ids.NodeID]int32
	places places
	mean   [measures]float64
	// little marks measures of which the cluster has too little to balance it: their means are lower bounds.
	little [measures]bool
	// ledMean is the mean number of ranges that a node leads. ledLoadMean is the mean number of their
	// requests per second.
	ledMean, ledLoadMean float64
	usable               int  // number of nodes that can keep voters
	cutOff               bool // most nodes are silent
	moves                int  // number of snapshots in flight

	factor factor
	survey survey
	group  group
	pools  pools
	// partial says that the cluster has only some of its ranges, so that the nodes' levels are unknown.
	partial bool

	plan    *Plan
	by      string // the running scheduler
	steps   int    // number of steps that it has planned
	refused int    // number of refusals that it has listed
	waits   int    // number of ranges for which it found no free place
	key     func(node int32) float64
}

// Plan returns the next steps for a cluster.
func (p *Planner) Plan(c *Cluster) *Plan {
	p.prepare(c)
	p.foresee()
	p.shed()
	for _, o := range p.pools.all {
		p.layOut(o)
	}
	for n := range p.nodes {
		a := &p.nodes[n]
		a.headroom += max(int(p.set.Tolerance*a.quota), p.set.MovesPerNode)
	}
	for _, s := range schedulers {
		if s.name == Leaders { // all moves are queued by now
			p.startMoves()
		}
		p.run(s.name, s.run)
	}
	p.listMoves()
	return p.plan
}

func (p *Planner) run(name string, scheduler func(p *Planner)) {
	p.by, p.steps, p.refused, p.waits = name, 0, 0, 0
	if p.set.Paused[name] {
		p.refuse(-1, -1, "paused by an operator")
		return
	}
	scheduler(p)
}

// prepare surveys the nodes and ranges of a cluster.
func (p *Planner) prepare(c *Cluster) {
	p.c, p.set, p.plan, p.partial, p.refused = c, c.Settings.withDefaults(), &Plan{}, false, 0
	p.plan.repairing = map[ids.NodeID]bool{}
	clear(p.survey.outgoing)
	if p.survey.outgoing == nil {
		p.survey.outgoing = map[int32]int32{}
	}
	p.ranges = inKeyOrder(c.Ranges)
	p.open()
	p.places.grow(p.nodes, p.set.SpreadBy)
	p.look()
	p.resumeMoves()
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

// step adds a step for range i. No other step is planned for the range.
func (p *Planner) step(i int32, s Step) {
	d := p.ranges[i].Desc
	s.Range, s.Generation, s.Scheduler = d.ID, d.Generation, p.by
	p.plan.Steps = append(p.plan.Steps, s)
	p.survey.marks[i] |= taken
	p.steps++
}

// full reports whether the scheduler has reached a bound of a plan, in steps or in ranges that wait. The
// number of steps has no bound for finish, because incomplete moves would pile up.
func (p *Planner) full() bool {
	return p.by != Finish && p.steps >= p.set.StepsMax || p.waits >= waitsMax
}

// refuse records why nothing is done for a range or a node. -1 stands for none.
func (p *Planner) refuse(i, node int32, reason string) {
	r := Refusal{Scheduler: p.by, Reason: reason}
	if i >= 0 {
		r.Range = p.ranges[i].Desc.ID
	}
	if node >= 0 {
		r.Node = p.nodes[node].ID
	}
	wanted := r.Range != 0 && r.Range == p.focus || r.Node != 0 && r.Node == p.focusNode
	if p.refused >= refusalsMax && !wanted {
		p.plan.Unlisted++
		return
	}
	p.refused++
	p.plan.Refusals = append(p.plan.Refusals, r)
}

// setKeys sorts the places by a key, which is some measure of how full nodes are.
func (p *Planner) setKeys(key func(node int32) float64) {
	p.key = key
	p.places.setKeys(p.placeKey)
}

func (p *Planner) placeKey(n int32) float64 {
	switch {
	case p.nodes[n].refuses != "":
		return keyNone
	case p.nodes[n].in >= p.set.MovesPerNode:
		return keyFull
	}
	return p.key(n)
}

// place finds the best place for one more replica beside others. free is false if no place can be used now.
func (p *Planner) place(o *pool, others []int32) (s spot, free bool) {
	s = o.find(others)
	return s, s.free() && p.slotsLeft()
}

// sends reports whether the leader of range i may send another snapshot.
func (p *Planner) sends(i int32) bool {
	l := p.survey.leaders[i]
	return l >= 0 && p.nodes[l].out < p.set.MovesPerNode
}

// addLearner plans a new replica of range i and counts it.
func (p *Planner) addLearner(i, to int32, reason string) {
	p.step(i, Step{Kind: AddLearner, Node: p.nodes[to].ID, Reason: reason})
	p.nodes[to].in++
	p.countSnapshot(p.survey.leaders[i], to)
	p.nodes[to].added++
	p.moves++
	if p.survey.goals[i] == nil { // otherwise the range is counted at its goal
		p.rehold(i, to, 1)
	} else {
		p.places.setKey(to, p.placeKey(to))
	}
}

// rehold counts a replica of range i that is added (1) or removed (-1).
func (p *Planner) rehold(i, node int32, sign float64) {
	if !p.isPlacement(i) {
		p.hold(node, &p.ranges[i], sign)
	}
	if p.places.at(node, 0) >= 0 {
		p.places.setKey(node, p.placeKey(node))
	}
}
