package balancer

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/placement/internal/copyset"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// farm is a cluster whose steps succeed at once. It checks every step, and that no range ever has fewer voters or
// zones than before.
type farm struct {
	*testing.T
	*rand.Rand
	Cluster
	planner Planner
	// copies counts the replicas that were added for balance, and joins those that were added to join runs.
	copies, joins, transfers int
	// peak is the greatest number of replicas that each node has had.
	peak map[ids.NodeID]int
}

// newFarm places ranges on a ring of nodes, in runs. zones has a letter for each node, or a dash.
func newFarm(t *testing.T, seed uint64, zones string, ranges, replicas int) *farm {
	f := &farm{T: t, Rand: rand.New(rand.NewPCG(seed, 2)), peak: map[ids.NodeID]int{}}
	f.Now = 1000 * time.Hour
	f.Settings = Settings{Replicas: replicas, Paused: map[string]bool{MergeRanges: true, Leaders: true}}
	f.join(zones)
	for i := range ranges {
		r := Range{Desc: &ids.Descriptor{ID: ids.RangeID(10 + i), Generation: 1, Span: ids.Span{Start: key(i), End: key(i + 1)}}}
		r.Bytes = 1 << 20
		f.Ranges = append(f.Ranges, r)
	}
	f.deal(slices.Sort)
	return f
}

// stripe places adjacent ranges on different nodes of the ring, as a bootstrap does.
func (f *farm) stripe() { f.deal(func([]int) {}) }

func (f *farm) deal(reorder func(firsts []int)) {
	firsts := make([]int, len(f.Ranges))
	for i := range firsts {
		firsts[i] = i % len(f.Nodes)
	}
	reorder(firsts)
	for i, first := range firsts {
		var nodes []int
		for j := range f.Settings.Replicas {
			nodes = append(nodes, (first+j)%len(f.Nodes))
		}
		f.put(i, nodes)
	}
}

func (f *farm) put(i int, nodes []int) {
	r := &f.Ranges[i]
	r.Desc.Replicas, r.CaughtUp, r.Leader = nil, nil, f.Nodes[nodes[0]].ID
	for j, n := range nodes {
		r.Desc.Replicas = append(r.Desc.Replicas, ids.ReplicaDesc{Node: f.Nodes[n].ID, Replica: ids.ReplicaID(j + 1)})
		r.CaughtUp = append(r.CaughtUp, f.Nodes[n].ID)
	}
}

// scatter places the ranges on random nodes, as earlier releases did.
func (f *farm) scatter() {
	for i := range f.Ranges {
		f.put(i, f.Perm(len(f.Nodes))[:f.Settings.Replicas])
	}
}

func (f *farm) join(zones string) {
	for _, zone := range zones {
		n := Node{ID: ids.NodeID(len(f.Nodes) + 1), Live: true, CapacityBytes: 1 << 40, FreeBytes: 1 << 39}
		if zone != '-' {
			n.Labels = map[string]string{"zone": string(zone)}
		}
		f.Nodes = append(f.Nodes, n)
	}
}

func (f *farm) lose(n int) {
	f.Nodes[n].Live, f.Nodes[n].Silent = false, time.Hour
	for i := range f.Ranges {
		r := &f.Ranges[i]
		for _, rep := range r.Desc.Replicas {
			if r.Leader == f.Nodes[n].ID && !rep.Learner {
				r.Leader = rep.Node
			}
		}
	}
}

// safety returns a range's voters on nodes that stay, and their zones.
func (f *farm) safety(r *Range) (voters, zones int) {
	seen := map[string]bool{}
	for _, rep := range r.Desc.Replicas {
		if n := &f.Nodes[rep.Node-1]; !rep.Learner && n.Live && n.State < Leaving {
			voters, seen[n.Labels["zone"]] = voters+1, true
		}
	}
	return min(voters, f.Settings.Replicas), len(seen)
}

func (f *farm) execute(steps []Step) {
	f.Helper()
	for _, s := range steps {
		if err := check(&f.Cluster, s); err != nil {
			f.Fatalf("%v: %v", s, err)
		}
		r := &f.Ranges[s.Range-10]
		if s.Kind == AddLearner {
			if n := &f.Nodes[s.Node-1]; float64(n.FreeBytes) < f.Settings.Effective().FreeMin*float64(n.CapacityBytes) || n.State != Up {
				f.Fatalf("%v: the node accepts no replicas", s)
			}
			join := b2i(strings.Contains(s.Reason, "adjacent ranges"))
			f.copies, f.joins = f.copies+1-join, f.joins+join
		}
		voters, zones := f.safety(r)
		r.applyStep(s)
		freesDisk := s.Remove != 0 && f.Nodes[s.Remove-1].FreeBytes < f.Nodes[s.Remove-1].CapacityBytes/10
		if v, z := f.safety(r); v < voters || z < zones && !freesDisk {
			f.Fatalf("%v leaves %d voters in %d zones, of %d in %d", s, v, z, voters, zones)
		}
		if s.Kind != TransferLeader {
			r.ChangedAt = f.Now
		} else {
			r.LeaderSince, f.transfers = f.Now, f.transfers+1
		}
	}
	for n, count := range f.counts() {
		f.peak[f.Nodes[n].ID] = max(f.peak[f.Nodes[n].ID], count)
	}
}

// round plans, and then advances the moves a few times. It reports whether anything is left to do.
func (f *farm) round() bool {
	f.Helper()
	f.Now += time.Second
	plan := f.planner.Plan(&f.Cluster)
	f.Moves = plan.Moves
	f.execute(plan.Steps)
	for i := 0; i < 4 && len(plan.Active) > 0; i++ {
		part := f.Cluster
		part.Ranges = nil
		for _, id := range plan.Active {
			part.Ranges = append(part.Ranges, f.Ranges[id-10])
		}
		f.execute(f.planner.Advance(&part, plan))
	}
	return len(plan.Steps)+len(plan.Moves) > 0
}

// settle plans until a new placement leader, which knows of no moves and cooldowns, would plan nothing. It returns
// the number of plans until the first pause.
func (f *farm) settle() (plans int) {
	f.Helper()
	for pauses := range 10 {
		rounds := 0
		for ; f.round(); rounds++ {
			if rounds > 2000 {
				f.Fatalf("still %d moves after %d copies: %v", len(f.Moves), f.copies, refusals(MakePlan(&f.Cluster)))
			}
		}
		if pauses == 0 {
			plans = rounds
		} else if rounds == 0 {
			return plans
		}
		f.Now, f.Moves, f.planner = f.Now+time.Hour, nil, Planner{}
	}
	f.Fatalf("moves begin again after every pause: %d copies", f.copies)
	return 0
}

func (f *farm) counts() []int {
	counts := make([]int, len(f.Nodes))
	for i := range f.Ranges {
		for _, rep := range f.Ranges[i].Desc.Replicas {
			counts[rep.Node-1]++
		}
	}
	return counts
}

// expectCounts checks that each node has about the number of replicas that want returns for it.
func (f *farm) expectCounts(want func(n int) float64) {
	f.Helper()
	for n, count := range f.counts() {
		if off := math.Abs(float64(count) - want(n)); off >= 1 && off > 0.04*want(n)+1e-6 {
			f.Fatalf("node %d has %d replicas, want %.1f: %v", n+1, count, want(n), f.counts())
		}
	}
}

// expectBalance checks the replica counts of the live nodes, and the node pairs. If perZone is set, each zone must
// have a replica of every range.
func (f *farm) expectBalance(perZone bool) {
	f.Helper()
	group := func(n *Node) string { return map[bool]string{true: n.Labels["zone"]}[perZone] }
	capacity, members := map[string]float64{}, 0
	for i := range f.Nodes {
		if n := &f.Nodes[i]; n.Live && n.State == Up {
			capacity[group(n)] += float64(n.CapacityBytes)
			members++
		}
	}
	f.expectCounts(func(i int) float64 {
		n := &f.Nodes[i]
		if !n.Live || n.State != Up {
			return 0
		}
		return float64(len(f.Ranges)*f.Settings.Replicas/len(capacity)) * float64(n.CapacityBytes) / capacity[group(n)]
	})
	pairs := copyset.NewPairs(len(f.Nodes) + 1)
	for i := range f.Ranges {
		var nodes []int32
		for _, rep := range f.Ranges[i].Desc.Replicas {
			nodes = append(nodes, int32(rep.Node))
		}
		pairs.Add(nodes, 1)
	}
	if most := copyset.PairBudget(members, f.Settings.Replicas); pairs.Len() > most {
		f.Fatalf("%d pairs of %d nodes share a range, want at most %d", pairs.Len(), members, most)
	}
}

func zonesOf(pattern string, nodes int) string {
	return string(slices.Repeat([]byte(pattern), nodes)[:nodes])
}

// TestCopysetsAtRandom: random clusters grow, shrink and lose nodes, and placement leaders change halfway. They
// always come to rest with balanced nodes and few pairs.
//
//longtest:long
//longtest:search
func TestCopysetsAtRandom(t *testing.T) {
	for run := range randomRuns() {
		seed := *seedFlag
		if seed == 0 {
			seed = longtest.NextSeed(t)
		} else if run > 0 {
			return
		}
		t.Run(fmt.Sprint("-balancer.seed=", seed), func(t *testing.T) { liveAtRandom(t, seed) })
	}
}

func liveAtRandom(t *testing.T, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 3))
	pattern, replicas := "abc", 3
	if rng.IntN(2) == 0 {
		pattern, replicas = "-", []int{1, 3, 3, 5}[rng.IntN(4)]
	}
	f := newFarm(t, seed, zonesOf(pattern, 15+rng.IntN(15)), 1+rng.IntN(400), replicas)
	if rng.IntN(2) == 0 {
		f.scatter()
	}
	for i, unequal := 0, rng.IntN(2); i < len(f.Nodes); i++ {
		f.Nodes[i].CapacityBytes <<= unequal * rng.IntN(2)
	}
	for i, large := 0, rng.IntN(2) == 0; large && i < len(f.Ranges); i++ {
		f.Ranges[i].Bytes = uint64(rng.IntN(64 << 20))
		f.Ranges[i].Writes = []float64{0, 0, 10, 10, 50, 2000}[rng.IntN(6)] * rng.Float64()
	}
	for range 4 {
		switch n := rng.IntN(len(f.Nodes)); rng.IntN(4) {
		case 0:
			if replicas > 1 {
				f.lose(n)
			}
		case 1:
			f.Nodes[n].State = Leaving
		default:
			for range 1 + rng.IntN(6) {
				f.join(string(pattern[rng.IntN(len(pattern))]))
			}
		}
		for range rng.IntN(3) {
			f.round()
			f.Moves = nil
		}
		f.settle()
		f.expectBalance(pattern == "abc")
	}
}

func TestScaleOut(t *testing.T) {
	for _, tc := range []struct {
		pattern       string
		nodes, ranges int
		fatal         float64
	}{{"-", 20, 300, 0.25}, {"abc", 20, 300, 0.25}, {"-", 100, 1000, 0.08}, {"abc", 100, 1000, 0.08}} {
		f := newFarm(t, 1, zonesOf(tc.pattern, 3), tc.ranges, 3)
		f.join(zonesOf(tc.pattern, tc.nodes-3))
		for f.round() { // no cooldown may pause it
		}
		f.expectBalance(tc.pattern != "-")
		least := 3 * tc.ranges * (tc.nodes - 3) / tc.nodes
		if fatal, all := FatalPairs(&f.Cluster); float64(fatal) > tc.fatal*float64(all) || f.copies > least*21/20 {
			t.Errorf("%+v: %d of %d pairs are fatal, after %d copies of which %d are needed", tc, fatal, all, f.copies, least)
		}
	}
}

func TestBalancedRingStays(t *testing.T) {
	for nodes := 4; nodes <= 40; nodes++ {
		for _, replicas := range []int{3, min(5, nodes)} {
			f := newFarm(t, 1, zonesOf("-", nodes), 30*nodes+nodes%3, replicas)
			if f.settle(); f.copies+f.joins > 0 {
				t.Errorf("%d nodes, %d replicas: %d copies", nodes, replicas, f.copies+f.joins)
			}
		}
	}
}

// TestScatteredClusterConverges: a balanced cluster of an earlier release gets copysets, one copy per node at a time.
func TestScatteredClusterConverges(t *testing.T) {
	longtest.Skip(t)
	f := newFarm(t, 1, zonesOf("-", 12), 1200, 3)
	for i := range f.Ranges {
		stride := 1 + i/12%5
		f.put(i, []int{i % 12, (i + stride) % 12, (i + 2*stride) % 12})
	}
	plan, receivers := MakePlan(&f.Cluster), map[ids.NodeID]bool{}
	for _, s := range plan.Steps {
		receivers[s.Node] = true
	}
	if len(plan.Steps) == 0 || len(receivers) < len(plan.Steps) {
		t.Fatalf("%d copies to %d nodes", len(plan.Steps), len(receivers))
	}
	f.settle()
	f.expectBalance(false)
}

// nearlyFull is free space at which a node accepts no replicas, but need not shed any.
const nearlyFull = (1 << 40) / 12

func TestFullNodeShedsReplicas(t *testing.T) {
	for _, pattern := range []string{"-", "abc"} {
		f := newFarm(t, 1, zonesOf(pattern, 6), 300, 3)
		f.Nodes[0].FreeBytes, f.Nodes[1].FreeBytes = nearlyFull, nearlyFull
		f.join(zonesOf(pattern, 12))
		f.settle()
		f.expectBalance(pattern != "-")
	}
}

// TestNodeFillsUpDuringMoves: the queued moves to it are cancelled, and the other nodes share its part.
func TestNodeFillsUpDuringMoves(t *testing.T) {
	f := newFarm(t, 1, "---", 600, 3)
	f.join("------")
	f.round()
	f.round()
	f.Nodes[3].FreeBytes = nearlyFull
	f.settle()
	held := float64(f.counts()[3])
	f.expectCounts(func(n int) float64 { return map[bool]float64{true: held, false: (1800 - held) / 8}[n == 3] })
}

func TestQuotas(t *testing.T) {
	for zones, want := range map[string][]float64{
		"aaaabc":   {60, 60, 60, 60, 240, 240},
		"aaaaab":   {96, 96, 96, 96, 96, 240}, // the small zone has one replica of each range, and the other two
		"aaabbb":   {120, 120, 120, 120, 120, 120},
		"aaaaabcd": {48, 48, 48, 48, 48, 160, 160, 160},
	} {
		f := newFarm(t, 1, zones, 240, 3)
		f.settle()
		f.expectCounts(func(n int) float64 { return want[n] })
	}
	f := newFarm(t, 1, "-------", 240, 3)
	f.Nodes[0].CapacityBytes *= 100 // it can have only one replica of each range
	f.Nodes[0].FreeBytes *= 100
	f.settle()
	f.expectCounts(func(n int) float64 { return map[bool]float64{true: 240, false: 80}[n == 0] })
}

func TestPauseAndResume(t *testing.T) {
	f := newFarm(t, 1, "---", 300, 3)
	f.join(zonesOf("-", 9))
	f.round()
	f.Settings.Paused[Replicas] = true
	before := f.copies
	if f.settle(); f.copies != before {
		t.Fatalf("%d copies began during the pause", f.copies-before)
	}
	delete(f.Settings.Paused, Replicas)
	f.settle()
	f.expectBalance(false)
}

// TestHotRanges: hot ranges spread evenly, also to empty nodes while the balance of replicas is paused.
func TestHotRanges(t *testing.T) {
	for _, paused := range []bool{false, true} {
		f := newFarm(t, 1, "---", 120, 3)
		f.join(zonesOf("-", 9))
		if f.Settings.Paused[Replicas] = paused; !paused {
			f.settle()
		}
		f.spreadLeaders()
		hot := 0
		for i := range f.Ranges {
			if _, on := f.Ranges[i].Desc.On(1); on && hot < 16 {
				f.Ranges[i].Writes, hot = 3000, hot+1
			}
		}
		f.rest()
		if demand := f.demand(nil); slices.Max(demand) > 1.25*0.67 {
			t.Errorf("paused %v: the nodes are utilized %.2f, and 0.67 would be even", paused, demand)
		}
		if !paused {
			f.expectBalance(false)
		}
	}
}

// TestExchangesKeepLayout: moves for bytes and writes leave nothing for a new layout to undo.
func TestExchangesKeepLayout(t *testing.T) {
	f := newFarm(t, 1, "---", 400, 3)
	f.join(zonesOf("-", 9))
	f.settle()
	for i := range f.Ranges {
		if _, on := f.Ranges[i].Desc.On(1); on {
			f.Ranges[i].Bytes, f.Ranges[i].Writes = 60<<20, float64(1000*(i%2))
		}
	}
	f.Settings.StepsMax = 10_000
	first := MakePlan(&f.Cluster)
	counts := f.counts()
	for id, m := range first.Moves {
		for i, rep := range f.Ranges[id-10].Desc.Replicas {
			counts[rep.Node-1]--
			counts[m.To[i]-1]++
		}
	}
	if slices.Min(counts) < 96 || slices.Max(counts) > 104 {
		t.Errorf("after the moves, the nodes have %v replicas", counts)
	}
	if f.settle(); len(first.Moves) == 0 {
		t.Error("nothing moved")
	}
	f.expectBalance(false)
}

func TestDecommissionOverfillsNoNode(t *testing.T) {
	for _, pattern := range []string{"-", "abc"} {
		f := newFarm(t, 1, zonesOf(pattern, 21), 2100, 3)
		if pattern == "-" { // the joins that follow must not either
			f.stripe()
		}
		f.Nodes[7].State = Leaving
		f.settle()
		f.expectBalance(pattern != "-")
		for n, count := range f.counts() {
			if peak := f.peak[f.Nodes[n].ID]; n != 7 && peak > count*11/10 {
				t.Errorf("node %d had %d replicas on the way to %d", n+1, peak, count)
			}
		}
	}
}

// TestSplitsMoveLittle: a cluster whose last range splits again and again moves about one range for each split, and
// at most three more to join runs.
func TestSplitsMoveLittle(t *testing.T) {
	for _, zones := range []string{zonesOf("-", 7), zonesOf("-", 20), zonesOf("abc", 20)} {
		f := newFarm(t, 1, zones, 1, 3)
		const splits = 200
		for i := 1; i <= splits; i++ {
			r := f.Ranges[i-1]
			r.Desc = &ids.Descriptor{
				ID: r.Desc.ID + 1, Generation: r.Desc.Generation, Span: ids.Span{Start: key(i), End: key(i + 1)}, Replicas: r.Desc.Replicas,
			}
			f.Ranges = append(f.Ranges, r)
			f.settle()
			f.expectBalance(zones[0] != '-')
		}
		t.Logf("%s: %d copies, %d to join runs; %.1f nodes per tenant", zones, f.copies, f.joins, f.nodesPerTenant())
		if f.copies > 4*splits || f.joins > 9*splits || f.nodesPerTenant() > 5 {
			t.Errorf("%s: too many copies or nodes for %d splits", zones, splits)
		}
	}
}

// TestRestartsMoveNothing: a rolling restart changes no layout, although each node accepts no replicas for a while.
func TestRestartsMoveNothing(t *testing.T) {
	for _, pattern := range []string{"-", "abc"} {
		f := newFarm(t, 1, zonesOf(pattern, 3), 301, 3)
		f.join(zonesOf(pattern, 17))
		f.settle()
		for n := range f.Nodes {
			f.Nodes[n].Live, f.Nodes[n].Silent = false, time.Minute
			if plan := MakePlan(&f.Cluster); len(plan.Moves) > 0 {
				t.Errorf("%d moves while node %d restarts", len(plan.Moves), n+1)
			}
			f.Nodes[n].Live, f.Nodes[n].Silent = true, 0
		}
	}
}

// TestPinnedRangeStays: the balance does not undo what an operator has just done.
func TestPinnedRangeStays(t *testing.T) {
	f := newFarm(t, 1, "---", 10, 3)
	f.join(zonesOf("-", 27))
	for i := range 5 {
		f.Ranges[i].Pinned = true
	}
	f.settle()
	for i := range f.Ranges {
		if moved := f.Ranges[i].Desc.Generation > 1; moved && i < 5 {
			t.Errorf("%v has moved", f.Ranges[i].Desc)
		}
	}
	if f.copies == 0 {
		t.Error("the other ranges have not moved")
	}
}

// BenchmarkPlan plans for 100 nodes and 100,000 ranges.
func BenchmarkPlan(b *testing.B) {
	for _, state := range []string{"at rest", "new layout", "moving", "advance"} {
		b.Run(state, func(b *testing.B) {
			f := newFarm(nil, 1, zonesOf("-", map[bool]int{true: 100, false: 50}[state == "at rest"]), 100_000, 3)
			f.join(zonesOf("-", 100-len(f.Nodes)))
			plan := f.planner.Plan(&f.Cluster)
			if state != "new layout" {
				f.Moves = plan.Moves
			}
			if state != "advance" {
				for b.Loop() {
					f.planner.Plan(&f.Cluster)
				}
				return
			}
			part := f.Cluster
			part.Ranges = nil
			for _, id := range plan.Active {
				part.Ranges = append(part.Ranges, f.Ranges[id-10])
			}
			for b.Loop() {
				f.planner.Advance(&part, plan)
			}
		})
	}
}
