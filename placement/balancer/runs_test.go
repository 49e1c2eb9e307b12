package balancer

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// perTenant returns the mean number of nodes that six adjacent ranges have, counting the replicas that match.
func (f *farm) perTenant(match func(*Range, ids.NodeID) bool) float64 {
	const each = 6
	sum, tenants := 0, len(f.Ranges)-each+1
	for first := range tenants {
		nodes := map[ids.NodeID]bool{}
		for i := first; i < first+each; i++ {
			for _, rep := range f.Ranges[i].Desc.Replicas {
				if match(&f.Ranges[i], rep.Node) {
					nodes[rep.Node] = true
				}
			}
		}
		sum += len(nodes)
	}
	return float64(sum) / float64(tenants)
}

func holds(*Range, ids.NodeID) bool     { return true }
func leads(r *Range, n ids.NodeID) bool { return r.Leader == n }

func (f *farm) nodesPerTenant() float64 { return f.perTenant(holds) }

// peakOf returns the greatest sum of a quantity over a node's matching replicas, as a multiple of the mean.
func (f *farm) peakOf(size func(*Range) float64, match func(*Range, ids.NodeID) bool) float64 {
	sums, total := make([]float64, len(f.Nodes)), 0.0
	for i := range f.Ranges {
		r := &f.Ranges[i]
		for _, rep := range r.Desc.Replicas {
			if match(r, rep.Node) {
				sums[rep.Node-1], total = sums[rep.Node-1]+size(r), total+size(r)
			}
		}
	}
	return slices.Max(sums) * float64(len(sums)) / total
}

func writesOf(r *Range) float64 { return r.Writes }

func (f *farm) atMost(what string, got, most float64) {
	f.Helper()
	if f.Logf("%s: %.2f", what, got); got > most {
		f.Errorf("%s: want at most %.2f", what, most)
	}
}

// finish plans until nothing is left to do within a minute.
func (f *farm) finish() {
	f.Helper()
	for rounds, idle := 0, 0; idle < 2; rounds++ {
		if rounds > 2000 {
			f.Fatal("the plan is never empty")
		}
		if f.round() {
			idle = 0
		} else {
			f.Now, idle = f.Now+time.Minute, idle+1
		}
	}
}

// rest is like settle, but also waits for leaders that have just moved.
func (f *farm) rest() {
	f.Helper()
	for range 4 {
		f.finish()
		f.Now += time.Hour
	}
	f.settle()
}

func (f *farm) spreadLeaders() {
	delete(f.Settings.Paused, Leaders)
	f.Settings.LeaderPolicy, f.Settings.Automatic = LeadersSpread, true
}

// TestGrowthKeepsRuns: tenants are on few nodes as soon as a scale-out ends, whether or not the nodes join together.
func TestGrowthKeepsRuns(t *testing.T) {
	for _, pattern := range []string{"-", "abc"} {
		for _, size := range [][2]int{{7, 122}, {12, 122}} {
			for _, batch := range []int{20, 7, 4, 2, 1} {
				t.Run(fmt.Sprint(pattern, size, batch), func(t *testing.T) {
					f := newFarm(t, 1, zonesOf(pattern, 3), size[1], 3)
					f.stripe()
					f.spreadLeaders()
					for i := range f.Ranges {
						f.Ranges[i].Bytes, f.Ranges[i].SplitAt = 0, f.Now
					}
					for zones := range slices.Chunk([]byte(zonesOf(pattern, size[0]-3)), batch) {
						f.join(string(zones))
						f.round()
					}
					f.finish()
					f.expectBalance(pattern != "-")
					f.atMost("nodes per tenant", f.nodesPerTenant(), 4.5)
					f.atMost("leaders per tenant", f.perTenant(leads), 2.5)
				})
			}
		}
	}
}

// TestRunsAreJoined: a cluster without runs gets them, moves each replica about once, and stays balanced.
func TestRunsAreJoined(t *testing.T) {
	const ranges = 300
	for name, mebibytes := range map[string]func(f *farm, i int) int{
		"equal":  func(*farm, int) int { return 100 },
		"random": func(f *farm, _ int) int { return 64 + f.IntN(192) },
		"rising": func(_ *farm, i int) int { return 64 + 192*i/ranges },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFarm(t, max(*seedFlag, 1), zonesOf("abc", 9), ranges, 3)
			f.stripe()
			f.spreadLeaders()
			for i := range f.Ranges {
				f.Ranges[i].Bytes = uint64(mebibytes(f, i)) << 20
			}
			f.Settings.MergeAfter = 1000 * f.Now // balance first, without joins
			f.rest()
			f.Settings.MergeAfter, f.copies = time.Hour, 0
			f.rest()
			f.expectBalance(true)
			f.atMost("nodes per tenant", f.nodesPerTenant(), 4.5)
			f.atMost("leaders per tenant", f.perTenant(leads), 2)
			f.atMost("copies per replica", float64(f.joins)/(3*ranges), 1.2)
			f.atMost("copies to restore the balance", float64(f.copies), 0)
			f.atMost("bytes of the fullest node", f.peakOf(func(r *Range) float64 { return float64(r.Bytes) }, holds), 1.04)
		})
	}
}

// TestJoiningIsGradual: few moves are queued, and so few are in progress that they add few fatal node pairs.
func TestJoiningIsGradual(t *testing.T) {
	f := newFarm(t, 1, zonesOf("-", 20), 1300, 3)
	f.stripe()
	before, _ := FatalPairs(&f.Cluster)
	for range 10 {
		f.round()
		if fatal, _ := FatalPairs(&f.Cluster); fatal > before*5/4 || len(f.Moves) == 0 || len(f.Moves) > len(f.Ranges)/2 {
			t.Fatalf("%d moves are queued, and %d pairs are fatal instead of %d", len(f.Moves), fatal, before)
		}
	}
}

func TestWhatKeepsRangesApart(t *testing.T) {
	for name, change := range map[string]func(f *farm, r *Range){
		"nothing":          func(*farm, *Range) {},
		"load":             func(_ *farm, r *Range) { r.Writes = 100 },
		"scatter":          func(_ *farm, r *Range) { r.Scattered = true },
		"pin":              func(_ *farm, r *Range) { r.Pinned = true },
		"split":            func(f *farm, r *Range) { r.SplitAt = f.Now - 30*time.Minute },
		"move":             func(f *farm, r *Range) { r.ChangedAt = f.Now - 30*time.Minute },
		"unknown size":     func(_ *farm, r *Range) { r.Unmeasured = true },
		"pause":            func(f *farm, _ *Range) { f.Settings.Paused[Replicas] = true },
		"unreachable node": func(f *farm, _ *Range) { f.Nodes[0].Live = false },
	} {
		f := newFarm(t, 1, zonesOf("-", 30), 300, 3)
		f.stripe()
		for i := range f.Ranges {
			change(f, &f.Ranges[i])
		}
		if moves := len(MakePlan(&f.Cluster).Moves); moves > 0 != (name == "nothing") {
			t.Errorf("%s: %d moves", name, moves)
		}
	}
}

// TestLayoutSpreadsHotRun: a scale-out must not leave that to the hot scheduler, which waits for ranges that have moved.
func TestLayoutSpreadsHotRun(t *testing.T) {
	f := newFarm(t, 1, "---", 120, 3)
	f.Settings.Paused[Hot] = true
	for i := range 12 {
		f.Ranges[40+i].Writes = 1000
	}
	f.join(zonesOf("-", 9))
	f.finish()
	f.atMost("writes of the hottest node", f.peakOf(writesOf, holds), 1.35)
}

// TestSmallLoadsKeepRuns: with many ranges per node, ordinary differences in load separate none.
func TestSmallLoadsKeepRuns(t *testing.T) {
	f := newFarm(t, 1, "---", 1200, 3)
	for i := range f.Ranges {
		f.Ranges[i].Writes = 20 * f.Float64()
	}
	f.join(zonesOf("-", 9))
	f.finish()
	f.atMost("nodes per tenant", f.nodesPerTenant(), 3.5)
}

// TestLoadBreaksRuns: replicas and leaders spread when a run gets hot, even if each of its ranges has little load.
func TestLoadBreaksRuns(t *testing.T) {
	for _, tc := range []struct{ nodes, ranges, hot int }{{3, 300, 30}, {12, 240, 48}, {6, 900, 150}} {
		t.Run(fmt.Sprint(tc), func(t *testing.T) {
			f := newFarm(t, 1, zonesOf("-", tc.nodes), tc.ranges, 3)
			for i := range f.Ranges {
				n := i * tc.nodes / tc.ranges
				f.put(i, []int{n, n/3*3 + (n+1)%3, n/3*3 + (n+2)%3})
				f.Ranges[i].Writes = float64(500 * b2i(i >= tc.ranges-tc.hot))
			}
			f.spreadLeaders()
			f.Settings.SplitLoad = float64(500 * tc.hot * 5 / 3 / tc.nodes) // the run needs all nodes
			f.rest()
			f.expectBalance(false)
			f.atMost("work of the busiest node", slices.Max(f.demand(nil))*workPerCPU/f.Settings.SplitLoad, 1.3)
		})
	}
}

// TestLeadersSpreadInRuns: colocated leaders move only once.
func TestLeadersSpreadInRuns(t *testing.T) {
	f := newFarm(t, 1, "---", 300, 3)
	for i := range f.Ranges {
		f.Ranges[i].Leader = 1
	}
	f.spreadLeaders()
	f.finish()
	f.atMost("transfers", float64(f.transfers), 200)
	f.atMost("leaders per tenant", f.perTenant(leads), 1.1)
	f.atMost("leaders of one node", f.peakOf(func(*Range) float64 { return 1 }, leads), 1.2)
}

func TestLeadersAreJoinedAfterMoves(t *testing.T) {
	c := parseCluster(t, "a b c d", "a* b c | a b* c | a* b c | a b* c | a b c* | a b c*")
	c.Settings.LeaderPolicy, c.Settings.Paused = LeadersSpread, map[string]bool{Replicas: true}
	move := &Move{Scheduler: Hot, To: []ids.NodeID{nodeID("b"), nodeID("c"), nodeID("d")}}
	c.Ranges[5].Scattered = true // so that no sweep waits for it
	for _, c.Moves = range []map[ids.RangeID]*Move{nil, {15: move}} {
		if got := script(MakePlan(c)); strings.Contains(got, "lead") != (c.Moves == nil) {
			t.Errorf("with %d moves: planned %q", len(c.Moves), got)
		}
	}
}

func TestJoinedLeadersKeepRules(t *testing.T) {
	for prefix, joined := range map[string]bool{"other": true, "000001": false} {
		c := parseCluster(t, "a/1 b/2 c/3", "a* b c | a b* c | a* b c | a b* c | a b c* | a b c*")
		c.Ranges[5].Desc.Span.End = key(6)
		c.Settings.LeaderPolicy = LeadersSpread
		c.Settings.Rules = rule.NewSet(&rule.Rule{Prefix: prefix, Leaders: []string{"zone=2"}})
		steps := MakePlan(c).Steps
		if slices.ContainsFunc(steps, func(s Step) bool { return s.Range == 11 }) != joined {
			t.Errorf("with a rule for %q: %v", prefix, steps)
		}
	}
}

// TestRunsRestUnderNoise: joining and balancing do not undo each other while the rates of a steady load jitter.
func TestRunsRestUnderNoise(t *testing.T) {
	f := newFarm(t, max(*seedFlag, 1), zonesOf("-", 6), 300, 3)
	f.stripe()
	f.spreadLeaders()
	rates := make([]float64, len(f.Ranges))
	for i := range rates {
		rates[i] = 50 * f.ExpFloat64()
	}
	for range 4 {
		f.copies, f.joins, f.transfers = 0, 0, 0
		for range 200 {
			for i, rate := range rates {
				f.Ranges[i].Writes = rate * (0.8 + 0.4*f.Float64())
			}
			f.Now += 5 * time.Minute
			f.round()
		}
	}
	f.atMost("steps in the last 200 plans", float64(f.copies+f.joins+f.transfers), 0)
}
