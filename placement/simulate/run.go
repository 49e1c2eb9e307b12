package simulate

import (
	"container/heap"
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/pontoon-kv/pontoon/internal/sys/cpu"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// simulation is the state of a run.
type simulation struct {
	*Scenario
	rng     *rand.Rand
	planner balancer.Planner
	chooser balancer.Chooser
	cluster balancer.Cluster
	result  *Result
	// agenda has the future events, snapshots that will arrive, and nodes that will return.
	agenda agenda
	seq    int
	// left is the number of events on the agenda. The rest are snapshots.
	left int

	nodes     map[ids.NodeID]*node
	nextNode  ids.NodeID
	nextRange ids.RangeID
	// at maps a range ID to its position in cluster.Ranges, or -1. Ranges that were split off wait in born until the
	// next plan. Merged ranges have no descriptor, and are removed then.
	at    []int32
	born  []balancer.Range
	swept bool
	// moves counts how often rebalancing moved each range since the last event.
	moves map[ids.RangeID]int

	shards   []*shard // by range ID
	workload workload
	links    linkSampler
	// offered is the cost of all requests at the last measurement, and unserved the part that was not served.
	offered, unserved float64
	// writes is the rate of all writes at that measurement.
	writes float64
	// start is the time from which the scenario counts. The cluster may be settling before it.
	start    time.Duration
	settling bool
	// recordedAt is the time up to which history and activity are recorded.
	recordedAt time.Duration
	// sampled is set while reports have the noise of real ones.
	sampled bool
	// observe lets tests see each step, after it has taken effect.
	observe func(balancer.Step)
}

// node has the state of a node that the balancer does not see. Its index in cluster.Nodes never changes.
type node struct {
	place int
	// sending and taking are the times at which the node's outgoing and incoming links become free.
	sending, taking time.Duration
	failedAt        time.Duration
	replicas        int
	bytes           float64
	// demand is the number of CPUs that it needs, which may be more than it has.
	demand       float64
	saturatedFor Duration
	// otherCPUs and otherBytes are used by something other than its replicas.
	otherCPUs, otherBytes float64
}

// epoch is the beginning of a simulation on the planner's clock. It is late enough that no range looks as if
// it had just changed.
const epoch = 1000 * time.Hour

// settleMax bounds the time that a cluster gets to come to rest before a scenario starts.
const settleMax = 12 * time.Hour

// Run runs a scenario. It fails only if ctx is done.
func Run(ctx context.Context, s *Scenario) (*Result, error) {
	sim := build(s)
	if err := sim.prepare(ctx); err != nil {
		return nil, err
	}
	return sim.run(ctx)
}

// prepare lets the balancer split and spread the scenario's data, and then starts the scenario's clock.
func (s *simulation) prepare(ctx context.Context) error {
	if len(s.Data) > 0 {
		// The pace of these moves does not matter, and advancing them between plans would triple the CPU time.
		rested, err := s.settle(ctx, func(_ *balancer.Plan, until time.Duration) { s.advance(until) })
		if err != nil {
			return err
		}
		s.result = &Result{About: s.About, Seed: s.Seed, DirectoryBytes: s.result.DirectoryBytes}
		if !rested {
			what := fmt.Sprintf("the data was still moving %v after it was loaded: raise bandwidth, or use ranges in place of data", Duration(settleMax))
			s.result.Findings = append(s.result.Findings, Finding{What: what})
		}
		clear(s.moves)
		s.resetActivity()
	}
	s.start, s.sampled = s.cluster.Now, s.Duration > 0
	for i := range s.Workload {
		s.workload.addShift(&s.Workload[i])
	}
	for i := range s.Events {
		e := &s.Events[i]
		s.event(s.start+time.Duration(e.At), func() { s.happen(e) })
	}
	return nil
}

// settle runs under a constant load until nothing has happened for longer than any scheduler waits. It reports whether
// that took less than settleMax. pause lets time pass between plans.
func (s *simulation) settle(ctx context.Context, pause func(last *balancer.Plan, until time.Duration)) (rested bool, err error) {
	defer func(sampled bool) { s.settling, s.sampled = false, sampled }(s.sampled)
	s.settling, s.sampled = true, false
	wait := min(s.cluster.Settings.Effective().MergeAfter+10*time.Minute, settleMax/2)
	for began, busyAt := s.cluster.Now, s.cluster.Now; ctx.Err() == nil; {
		plan := s.plan()
		if len(plan.Steps) > 0 || len(plan.Moves) > 0 || s.underWay() > 0 {
			busyAt = s.cluster.Now
		}
		calm := s.cluster.Now - busyAt
		if calm >= wait || s.cluster.Now-began >= settleMax {
			return calm >= wait, nil
		}
		pause(plan, s.cluster.Now+min(max(calm, 10*time.Second), 3*time.Minute))
	}
	return false, ctx.Err()
}

// run runs a prepared scenario to its end.
func (s *simulation) run(ctx context.Context) (*Result, error) {
	if s.Duration == 0 {
		s.runUntilCalm(ctx)
	} else {
		s.runFor(ctx, s.Warmup)
		s.resetActivity()
		s.runFor(ctx, s.Duration)
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	s.summarize()
	s.result.finish(s)
	return s.result, nil
}

// runFor plans at the placement leader's pace, from now until d has passed or ctx is done.
func (s *simulation) runFor(ctx context.Context, d Duration) {
	end := s.cluster.Now + time.Duration(d)
	for s.cluster.Now < end && ctx.Err() == nil {
		s.continueMoves(s.plan(), min(s.cluster.Now+time.Duration(s.PlanEvery), end))
	}
	s.recordElapsed()
}

// runUntilCalm plans until the events are over and the cluster is at rest, or ctx is done.
func (s *simulation) runUntilCalm(ctx context.Context) {
	left, every := s.left, time.Duration(s.PlanEvery)
	for calm, pause := time.Duration(0), every; ctx.Err() == nil; {
		plan := s.plan()
		// Without steps and snapshots it plans less often, until the next event.
		if busy := len(plan.Steps) > 0 || s.underWay() > 0 || s.left != left; busy {
			calm, pause, left = 0, every, s.left
		} else {
			calm, pause = calm+pause, min(2*pause, 2*time.Minute)
		}
		if s.left == 0 && calm >= time.Duration(s.CalmFor) || s.elapsed() >= time.Duration(s.StopAfter) {
			return
		}
		if len(s.agenda) > 0 {
			pause = min(pause, max(s.agenda[0].at-s.cluster.Now, every))
		}
		s.continueMoves(plan, s.cluster.Now+pause)
	}
}

// elapsed returns the time since the scenario started.
func (s *simulation) elapsed() time.Duration { return s.cluster.Now - s.start }

// plan makes one plan and executes its steps.
func (s *simulation) plan() *balancer.Plan {
	if leader := s.newPlacementLeader(); leader != 0 {
		s.takeOver(leader)
	}
	s.drift()
	s.measure()
	s.reviewLinks()
	s.chooseLeaders()
	began := cpu.Time()
	plan := s.planner.Plan(&s.cluster)
	took := cpu.Time() - began
	s.cluster.Moves, s.cluster.Trends = plan.Moves, plan.Trends
	s.setHotSince(plan.HotSince)
	s.proposeDivisions(plan)
	s.execute(plan.Steps)
	s.sortRanges()
	s.result.sample(s, plan, took)
	return plan
}

// continueMoves lets time pass until the next plan, and meanwhile advances moves as the placement leader does.
func (s *simulation) continueMoves(plan *balancer.Plan, until time.Duration) {
	var active []balancer.Range
	for changed := true; len(plan.Active) > 0 && s.cluster.Now+balancer.AdvanceEvery < until; {
		next := s.cluster.Now + balancer.AdvanceEvery
		changed = changed || len(s.agenda) > 0 && s.agenda[0].at <= next
		s.advance(next)
		if !changed || s.newPlacementLeader() != 0 {
			continue
		}
		active = active[:0]
		for _, id := range plan.Active {
			if r := s.find(id); r != nil {
				active = append(active, *r)
			}
		}
		c := s.cluster
		c.Ranges = active
		steps := s.planner.Advance(&c, plan)
		s.execute(steps)
		changed = len(steps) > 0
	}
	s.advance(until)
}

// underWay returns the number of snapshots in flight.
func (s *simulation) underWay() int { return len(s.agenda) - s.left }

// advance executes everything on the agenda up to a time.
func (s *simulation) advance(until time.Duration) {
	for len(s.agenda) > 0 && s.agenda[0].at <= until {
		next := heap.Pop(&s.agenda).(item)
		s.cluster.Now = next.at
		next.do()
	}
	s.sortRanges()
	s.cluster.Now = until
	for i := range s.cluster.Nodes {
		if n := &s.cluster.Nodes[i]; !n.Live {
			n.Silent = until - s.nodes[n.ID].failedAt
		}
	}
}

// later adds an item to the agenda.
func (s *simulation) later(at time.Duration, do func()) {
	s.seq++
	heap.Push(&s.agenda, item{at: at, seq: s.seq, do: do})
}

// event adds an item to the agenda that justifies new rebalancing moves.
func (s *simulation) event(at time.Duration, do func()) {
	s.left++
	s.later(at, func() {
		s.left--
		clear(s.moves)
		s.result.happened(s.elapsed())
		do()
	})
}

// item is something that happens at a time. seq keeps the order of items with the same time.
type item struct {
	at  time.Duration
	seq int
	do  func()
}

// agenda is a heap, the next item first.
type agenda []item

func (a agenda) Len() int { return len(a) }
func (a agenda) Less(i, j int) bool {
	return a[i].at < a[j].at || a[i].at == a[j].at && a[i].seq < a[j].seq
}
func (a agenda) Swap(i, j int) { a[i], a[j] = a[j], a[i] }

// Push appends an item. It implements heap.Interface.
func (a *agenda) Push(x any) { *a = append(*a, x.(item)) }

// Pop removes the last item. It implements heap.Interface.
func (a *agenda) Pop() any {
	last := (*a)[len(*a)-1]
	*a = (*a)[:len(*a)-1]
	return last
}
