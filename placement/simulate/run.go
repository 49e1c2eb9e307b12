package simulate

import (
	"container/heap"
	"context"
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
	moves []uint8
}

// node has the state of a node that the balancer does not see. Its index in cluster.Nodes never changes.
type node struct {
	place int
	// sending and taking are the times at which the node's outgoing and incoming links become free.
	sending, taking time.Duration
	failedAt        time.Duration
	replicas        int
	bytes           float64
	// foreign is the disk usage of a live cluster's node beyond the size of its replicas.
	foreign float64
}

// epoch is the beginning of a simulation on the planner's clock. It is late enough that no range looks as if
// it had just changed.
const epoch = 1000 * time.Hour

// Run runs a scenario. It fails only if ctx is done.
func Run(ctx context.Context, s *Scenario) (*Result, error) {
	sim := build(s)
	left := sim.left
	for calm, pause := time.Duration(0), time.Duration(s.PlanEvery); ; {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		plan := sim.plan()
		// Without steps and snapshots it plans less often.
		if busy := len(plan.Steps) > 0 || sim.underWay() > 0 || sim.left != left; busy {
			calm, pause, left = 0, time.Duration(s.PlanEvery), sim.left
		} else {
			calm, pause = calm+pause, min(2*pause, 2*time.Minute)
		}
		if sim.left == 0 && calm >= time.Duration(s.CalmFor) || sim.cluster.Now-epoch >= time.Duration(s.StopAfter) {
			break
		}
		sim.continueMoves(plan, sim.cluster.Now+pause)
	}
	sim.result.finish(sim)
	return sim.result, nil
}

// plan makes one plan and executes its steps.
func (s *simulation) plan() *balancer.Plan {
	s.drift()
	s.measure()
	s.chooseLeaders()
	began := cpu.Time()
	plan := s.planner.Plan(&s.cluster)
	took := cpu.Time() - began
	s.cluster.Moves = plan.Moves
	s.sampleKeys(plan)
	s.execute(plan.Steps)
	s.sortRanges()
	s.result.sample(s, plan, took)
	return plan
}

// continueMoves lets time pass until the next plan, and meanwhile advances moves as the placement leader does.
func (s *simulation) continueMoves(plan *balancer.Plan, until time.Duration) {
	var active []balancer.Range
	for len(plan.Active) > 0 && s.cluster.Now+balancer.AdvanceEvery < until {
		s.advance(s.cluster.Now + balancer.AdvanceEvery)
		active = active[:0]
		for _, id := range plan.Active {
			if r := s.find(id); r != nil {
				active = append(active, *r)
			}
		}
		c := s.cluster
		c.Ranges = active
		s.execute(s.planner.Advance(&c, plan))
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
		s.result.happened(s.cluster.Now - epoch)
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
