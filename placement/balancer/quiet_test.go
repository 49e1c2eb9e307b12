package balancer

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

var (
	seedFlag = flag.Uint64("balancer.seed", 0, "replay this random cluster")
	runsFlag = flag.Int("balancer.runs", 30, "how many random clusters to try")
)

func randomRuns() int { return longtest.Pick(3, *runsFlag) }

// TestQuiet runs random clusters with random events. Every step must be safe by itself. No range ever loses
// its quorum, because a node fails only while one may. When the events end, the plan becomes empty and stays
// empty.
//
//longtest:long -balancer.runs=10
//longtest:search
func TestQuiet(t *testing.T) {
	if *seedFlag != 0 {
		if err := newWorld(*seedFlag).live(); err != nil {
			t.Fatal(err)
		}
		return
	}
	for range randomRuns() {
		seed := longtest.NextSeed(t)
		if err := newWorld(seed).live(); err != nil {
			t.Fatalf("-balancer.seed=%d: %v", seed, err)
		}
	}
}

// world executes steps as a cluster does, with delays.
type world struct {
	*rand.Rand
	Cluster
	planner   Planner
	nextNode  ids.NodeID
	nextRange ids.RangeID
	log       []string
	pending   map[ids.RangeID]work
	// zones is the number of zones, or 0 for nodes without labels.
	zones int
	moves int
	// alsoCheck is a further check of each step, or nil.
	alsoCheck func(Step) error
}

// work is a step under way.
type work struct {
	step Step
	left int // remaining rounds
}

func newWorld(seed uint64) *world {
	w := &world{Rand: rand.New(rand.NewPCG(seed, 1)), nextNode: 10, nextRange: 10, pending: map[ids.RangeID]work{}}
	w.Now = 1000 * time.Hour
	w.Settings = Settings{
		Replicas: []int{0, 0, 1, 2, 3, 3, 4, 5}[w.IntN(8)], MergeAfter: 10 * time.Minute, LeaderPolicy: LeaderPolicy(w.IntN(2)),
		MovesPerNode: 1 + w.IntN(4), StepsMax: 1 + w.IntN(100), FollowMembers: w.IntN(2) == 0,
	}
	w.zones = w.IntN(5)
	for range 1 + w.IntN(12) {
		w.addNode()
	}
	w.Settings.Home = w.Nodes[0].ID
	ranges := 1 + w.IntN(150)
	w.Ranges = append(w.Ranges, w.newRange(ids.PlacementRange, ids.Span{}), w.newRange(ids.SystemRange, ids.SystemSpan))
	for i := range ranges {
		span := ids.Span{Start: key(i * 1000), End: key((i + 1) * 1000)}
		if i == 0 {
			span.Start = ids.UserSpace.Start
		}
		if i == ranges-1 {
			span.End = ids.UserSpace.End
		}
		w.Ranges = append(w.Ranges, w.newRange(w.nextRange, span))
		w.nextRange++
	}
	return w
}

func (w *world) addNode() {
	n := Node{ID: w.nextNode, Name: fmt.Sprint("n", uint64(w.nextNode)), Live: true, CapacityBytes: uint64(1+w.IntN(2)) << 40}
	n.FreeBytes = n.CapacityBytes / 2
	if w.zones > 0 {
		n.Labels = map[string]string{"zone": fmt.Sprint(w.IntN(w.zones)), "host": n.Name}
	}
	w.nextNode++
	w.Nodes = append(w.Nodes, n)
}

// newRange makes a range with a single replica on a random node.
func (w *world) newRange(id ids.RangeID, span ids.Span) Range {
	n := w.Nodes[w.IntN(len(w.Nodes))].ID
	r := Range{Desc: &ids.Descriptor{ID: id, Span: span, Generation: 1, Replicas: []ids.ReplicaDesc{{Node: n, Replica: 1}}}, Leader: n}
	w.load(&r)
	return r
}

func (w *world) load(r *Range) {
	r.Bytes, r.Writes, r.Reads = uint64(w.IntN(64<<20)), w.Float64()*100, w.Float64()*100
	switch w.IntN(10) {
	case 0:
		r.Bytes = uint64(w.IntN(300 << 20))
	case 1:
		r.Writes = 3000 * w.Float64()
	case 2:
		r.Writes, r.HotKey = 30_000*w.Float64(), w.IntN(2) == 0
	}
}

// live runs random events for a while, and then a time without events.
func (w *world) live() error {
	for range 100 {
		if w.IntN(3) == 0 {
			w.happen()
		}
		if _, err := w.round(); err != nil {
			return w.failed(err)
		}
	}
	for i := range w.Nodes {
		if w.Nodes[i].State == Draining {
			w.Nodes[i].State = Up
		}
	}
	const (
		roundsMax = 5000
		calm      = 200 // longer than any time that a scheduler waits for
	)
	rounds, empty := 0, 0
	for ; empty < calm; rounds++ {
		if rounds > roundsMax {
			return w.failed(fmt.Errorf("the plan is never empty: %d moves", w.moves))
		}
		steps, err := w.round()
		if err != nil {
			return w.failed(err)
		}
		if empty++; steps > 0 || len(w.pending) > 0 {
			empty = 0
		}
	}
	return w.failed(w.settled())
}

func (w *world) failed(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w\n%d nodes, %d ranges, settings %+v; the last steps:\n%s", err, len(w.Nodes), len(w.Ranges), w.Settings, join(w.log[max(0, len(w.log)-40):]))
}

func join(lines []string) (all string) {
	for _, l := range lines {
		all += l + "\n"
	}
	return all
}

// happen runs one event.
func (w *world) happen() {
	n := &w.Nodes[w.IntN(len(w.Nodes))]
	switch w.IntN(8) {
	case 0:
		if len(w.Nodes) < 20 {
			w.addNode()
		}
	case 1, 2:
		if !n.Live {
			n.Live, n.Silent = n.State != Gone, 0
		} else if Tolerance(&w.Cluster).Nodes > 0 && len(w.pending) == 0 {
			w.note("%v fails", n.ID)
			n.Live = false
		}
	case 3:
		if n.State == Up && n.Live {
			n.State = Draining
		} else if n.State == Draining {
			n.State = Up
		}
	case 4:
		if len(w.Nodes) > 2 && n.State == Up && w.IntN(2) == 0 {
			w.note("%v leaves", n.ID)
			n.State = Leaving
		}
	case 5:
		for i := range w.Ranges {
			if w.IntN(10) == 0 {
				w.load(&w.Ranges[i])
			}
		}
	}
}

func (w *world) note(format string, args ...any) {
	w.log = append(w.log, fmt.Sprintf("%v ", w.Now)+fmt.Sprintf(format, args...))
}

// round plans once, starts the steps, and continues what is under way.
func (w *world) round() (steps int, err error) {
	w.Now += time.Minute
	for i := range w.Nodes {
		if n := &w.Nodes[i]; !n.Live {
			n.Silent += time.Minute
		}
	}
	w.elect()
	plan := w.planner.Plan(&w.Cluster)
	w.Moves = plan.Moves
	seen := map[ids.RangeID]bool{}
	for _, s := range plan.Steps {
		w.note("%v", s)
		err := check(&w.Cluster, s)
		if err == nil && w.alsoCheck != nil {
			err = w.alsoCheck(s)
		}
		if err != nil {
			return 0, fmt.Errorf("%v: %w", s, err)
		}
		if seen[s.Range] || seen[s.Other] {
			return 0, fmt.Errorf("%v: two steps for one range", s)
		}
		seen[s.Range], seen[s.Other] = true, s.Other != 0
		w.pending[s.Range] = work{step: s, left: w.IntN(3)}
		w.at(s.Range).Busy, w.at(s.Range).Doing = "a step", &s
		if s.Other != 0 {
			w.at(s.Other).Busy = "a merge"
		}
	}
	for _, id := range slices.Sorted(mapsKeys(w.pending)) {
		job := w.pending[id]
		if job.left--; job.left >= 0 {
			w.pending[id] = job
			continue
		}
		delete(w.pending, id)
		if err := w.do(job.step); err != nil {
			return 0, err
		}
	}
	for i := range w.Ranges {
		if err := w.quorate(&w.Ranges[i]); err != nil {
			return 0, err
		}
	}
	return len(plan.Steps), nil
}

func mapsKeys(m map[ids.RangeID]work) func(yield func(ids.RangeID) bool) {
	return func(yield func(ids.RangeID) bool) {
		for k := range m {
			if !yield(k) {
				return
			}
		}
	}
}

func (w *world) at(id ids.RangeID) *Range {
	return &w.Ranges[slices.IndexFunc(w.Ranges, func(r Range) bool { return r.Desc.ID == id })]
}

func (w *world) isLive(id ids.NodeID) bool {
	return w.Nodes[slices.IndexFunc(w.Nodes, func(n Node) bool { return n.ID == id })].Live
}

// quorate returns an error if a range has no quorum.
func (w *world) quorate(r *Range) error {
	live, voters := 0, 0
	for _, rep := range r.Desc.Replicas {
		voters += b2i(!rep.Learner)
		live += b2i(!rep.Learner && w.isLive(rep.Node))
	}
	if live < quorum(voters) {
		return fmt.Errorf("%v lost its quorum: %v", r.Desc, r.Desc.Replicas)
	}
	return nil
}

// elect gives ranges without a live leader a new one. After a round, every live replica counts as up to date.
func (w *world) elect() {
	for i := range w.Ranges {
		r := &w.Ranges[i]
		r.CaughtUp, r.SplitKey = nil, nil
		var live []ids.NodeID
		for _, rep := range r.Desc.Replicas {
			if w.isLive(rep.Node) {
				r.CaughtUp = append(r.CaughtUp, rep.Node)
				if !rep.Learner {
					live = append(live, rep.Node)
				}
			}
		}
		if !slices.Contains(live, r.Leader) {
			r.Leader, r.LeaderSince = live[w.IntN(len(live))], w.Now
		}
		if start := r.Desc.Span.Start; (r.Bytes > 64<<20 || r.Writes+r.Reads > 10_000 && !r.HotKey) && len(start) < 30 {
			r.SplitKey = append(slices.Clone(start), "5"...)
		}
	}
}

// do executes a step, or refuses it as a leader would.
func (w *world) do(s Step) error {
	r := w.at(s.Range)
	r.Busy, r.Doing = "", nil
	if s.Other != 0 {
		w.at(s.Other).Busy = ""
	}
	if s.Node != 0 && !w.isLive(s.Node) || !w.isLive(r.Leader) {
		return nil // the step fails
	}
	switch s.Kind {
	case TransferLeader:
		r.Leader, r.LeaderSince = s.Node, w.Now
		return nil
	case Split:
		left, right := *r.Desc, *r.Desc
		left.Span.End, right.Span.Start = s.Key, s.Key
		left.Generation, right.Generation, right.ID = left.Generation+1, 1, w.nextRange
		w.nextRange++
		r.Bytes, r.Writes, r.Reads, r.ChangedAt, r.SplitAt = r.Bytes/2, r.Writes/2, r.Reads/2, w.Now, w.Now
		other := *r
		r.Desc, other.Desc = &left, &right
		w.Ranges = slices.Insert(w.Ranges, slices.IndexFunc(w.Ranges, func(r Range) bool { return r.Desc == &left })+1, other)
		return nil
	case Merge:
		other := w.at(s.Other)
		d := *r.Desc
		d.Span.End, d.Generation = other.Desc.Span.End, d.Generation+1
		r.Desc, r.Bytes, r.Writes, r.Reads, r.ChangedAt = &d, r.Bytes+other.Bytes, r.Writes+other.Writes, r.Reads+other.Reads, w.Now
		w.Ranges = slices.DeleteFunc(w.Ranges, func(r Range) bool { return r.Desc.ID == s.Other })
		return nil
	case AddLearner:
		w.moves++
	}
	d, err := s.Apply(r.Desc, ids.ReplicaID(1000+len(w.log)))
	if err != nil {
		return err
	}
	r.Desc, r.ChangedAt = d, w.Now
	return nil
}

// settled checks a cluster for which nothing more is planned.
func (w *world) settled() error {
	usable, silent := 0, 0
	for _, n := range w.Nodes {
		usable += b2i(n.State == Up && n.Live)
		silent += b2i(!n.Live)
	}
	f := w.factor()
	ranges, placement := f.on(usable)
	for _, r := range w.Ranges {
		// If there are too few nodes, all replicas stay, because their nodes may come back.
		wanted, few := ranges, usable < f.ranges
		if r.Desc.ID == ids.PlacementRange {
			wanted, few = placement, usable < f.placement
		}
		if len(r.Desc.Replicas) < wanted || !few && len(r.Desc.Replicas) > wanted {
			return fmt.Errorf("%v has %d replicas, not %d: %q", r.Desc, len(r.Desc.Replicas), wanted, Explain(&w.Cluster, r.Desc.ID))
		}
		for _, rep := range r.Desc.Replicas {
			n := w.Nodes[rep.Node-10]
			// If nodes are few, a node cannot leave while another one is silent, because its vote is needed.
			if n.State == Leaving && usable > 0 && (!few || silent == 0) || !n.Live && usable >= wanted+2 {
				return fmt.Errorf("%v is still on %s: %q", r.Desc, n.Name, Explain(&w.Cluster, r.Desc.ID))
			}
		}
	}
	return nil
}
