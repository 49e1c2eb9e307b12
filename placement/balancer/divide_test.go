package balancer

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// saturatedCluster has six small nodes, and one range that saturates three of them.
func saturatedCluster(t *testing.T) *Cluster {
	c := parseCluster(t, "a b c d e f", "a* b c")
	c.Settings.LeaderPolicy, c.Latency, c.Ranges[0].Cost = LeadersSpread, time.Second, 2000
	for i, used := range []float64{0.1, 0.07, 0.07, 0.03, 0.03, 0.03} {
		c.Nodes[i].CPUs, c.Nodes[i].UsedCPUs = 0.1, used
	}
	return c
}

func TestDivide(t *testing.T) {
	large := func(c *Cluster) { c.Nodes[0].CPUs, c.Nodes[0].UsedCPUs, c.Ranges[0].Cost = 16, 2, 15_000 }
	keys := func(keys ...[]byte) func(*Cluster) {
		return func(c *Cluster) { c.Ranges[0].Division = &cost.Division{Keys: keys} }
	}
	for _, tc := range []struct {
		name    string
		change  func(c *Cluster)
		pieces  int
		explain string
	}{
		{"saturated", func(*Cluster) {}, 6, "sample split keys: a is saturated (100% CPU)"},
		{"sampled", keys(key(1), key(2)), 6, "into 3 ranges"},
		{"stale keys", keys(key(0)), 6, "sample split keys"},
		{"too many keys", keys(key(1), key(2), key(3), key(4), key(5), key(6)), 6, "sample split keys"},
		{"interrupted", keys(key(0), key(1), key(2)), 6, "into 3 ranges"},
		{"crossed", func(c *Cluster) { c.Ranges[0].Division = &cost.Division{Obstacle: cost.Crossed} }, 6, "would cross"},
		{"headroom", func(c *Cluster) { c.Nodes[0].UsedCPUs = 0.05 }, 0, "about 50% of what a node can lead"},
		{"three busy nodes", func(c *Cluster) { c.Nodes = c.Nodes[:3] }, 0, "add nodes"},
		{"idle followers", func(c *Cluster) { c.Nodes = c.Nodes[:3]; c.Nodes[1].UsedCPUs = 0.01 }, 3, ""},
		{"few callers", func(c *Cluster) { c.Latency = 20 * time.Millisecond }, 0, "too few concurrent requests"},
		{"busy with something else", func(c *Cluster) { c.Ranges[0].Cost, c.Latency = 5, 0 }, 0, ""},
		{"just split", func(c *Cluster) { keys(key(1))(c); c.Ranges[0].SplitAt = c.Now }, 6, "sample split keys"},
		{"earlier release", func(c *Cluster) { c.Ranges[0].Cost, c.Ranges[0].Writes = 0, 2000 }, 0, ""},
		{"beside a large node", func(c *Cluster) { c.Nodes[5].CPUs = 16 }, 6, "a is saturated"},
		{"large node", large, 0, ""},
		{"worker", func(c *Cluster) { large(c); c.Ranges[0].Worker = 0.9 }, 2, "Raft worker"},
		{"worker on a busy machine", func(c *Cluster) { large(c); c.Ranges[0].Worker, c.Nodes[0].MachineBusy = 0.9, 1 }, 0, ""},
		{"disk", func(c *Cluster) { large(c); c.Nodes[0].DiskBusy, c.Latency = 1, time.Millisecond }, 6, "100% disk"},
	} {
		c := saturatedCluster(t)
		tc.change(c)
		pieces, text := MakePlan(c).Divide[10], strings.Join(Explain(c, 10), "\n")
		if pieces != tc.pieces || !strings.Contains(text, tc.explain) {
			t.Errorf("%s: %d pieces, expected %d and %q in:\n%s", tc.name, pieces, tc.pieces, tc.explain, text)
		}
	}
}

func TestDivisionWaitsForJoiningNodes(t *testing.T) {
	c := saturatedCluster(t)
	c.HotSince = map[ids.NodeID]time.Duration{}
	all := c.Nodes
	var p Planner
	c.Nodes = all[:5]
	p.Plan(c)
	c.Nodes, c.Ranges[0].Division = all, &cost.Division{Keys: [][]byte{key(1)}}
	if got := script(p.Plan(c)); got != "" {
		t.Errorf("planned %q when a node had just joined", got)
	}
	c.Now += divideAgainAfter
	if got := script(p.Plan(c)); !strings.HasPrefix(got, "10 split") {
		t.Errorf("planned %q after the wait", got)
	}
}

func TestSmallNodesMergeByCost(t *testing.T) {
	for cost, want := range map[float64]string{500: "", 1: "10 merge 11"} {
		c := saturatedCluster(t)
		c.Nodes, c.Ranges = c.Nodes[:3], parseRanges("a* b c | a b* c")
		for i := range c.Ranges {
			c.Ranges[i].Bytes, c.Ranges[i].Cost = 1, cost
		}
		if got := script(MakePlan(c)); got != want {
			t.Errorf("cost %v: planned %q, expected %q", cost, got, want)
		}
	}
}

// Node a leads two ranges, and shares none with d, which leads none.
func TestHeavyLeadersMoveInChains(t *testing.T) {
	c := parseCluster(t, "a b c d", "a* b c | a* b c | b* c d | a b c*")
	c.Settings.LeaderPolicy, c.Settings.Paused = LeadersSpread, map[string]bool{Replicas: true, Hot: true}
	for i := range c.Ranges {
		c.Ranges[i].Cost = 4000
	}
	if got, want := script(MakePlan(c)), "12 lead d; 10 lead b"; got != want {
		t.Errorf("planned %q, expected %q", got, want)
	}
}

// A move first replaces a saturated leader. It must not then turn on the successor, if that is saturated too.
func TestSaturatedVoterLeavesFirst(t *testing.T) {
	for ranges, want := range map[string]string{
		"a* b c d+ | a* b c | a* b c": "10 lead b", "a b* c d+ | a* b c | a b* c": "10 promote d -a",
	} {
		c := saturatedCluster(t)
		c.Ranges, c.Nodes[1].UsedCPUs = parseRanges(ranges), 0.1
		for i := range c.Ranges {
			c.Ranges[i].Cost = 1000
		}
		c.Settings.Paused = map[string]bool{Replicas: true, SplitRanges: true}
		c.Moves = map[ids.RangeID]*Move{10: {To: []ids.NodeID{nodeID("d"), nodeID("e"), nodeID("f")}}}
		if got := script(MakePlan(c)); !strings.HasPrefix(got, want) {
			t.Errorf("%s: planned %q, expected %q first", ranges, got, want)
		}
	}
}

func TestDominantRangeStays(t *testing.T) {
	c := saturatedCluster(t)
	c.Ranges[0].Division = &cost.Division{Obstacle: cost.Crossed}
	c.Moves = map[ids.RangeID]*Move{10: {Scheduler: Replicas, To: []ids.NodeID{nodeID("d"), nodeID("e"), nodeID("f")}}}
	if plan := MakePlan(c); len(plan.Steps)+len(plan.Moves) > 0 {
		t.Errorf("planned %q and %v", script(plan), plan.Moves)
	}
}

// The nodes of a dominant range must not look emptier than they are, or they get snapshots while they are busiest.
func TestDominantRangeCountsInLayout(t *testing.T) {
	for ranges, moves := range map[string]int{
		"a* b c | d* e f | d e* f": 0, "a* b c | a b* c": 1, "a* b c | d* e f | d e* f | d e f*": 1,
	} {
		c := saturatedCluster(t)
		c.Ranges = parseRanges(ranges)
		c.Ranges[0].Cost, c.Ranges[0].Division = 2000, &cost.Division{Obstacle: cost.Crossed}
		if plan := MakePlan(c); len(plan.Moves) != moves || plan.Moves[10] != nil {
			t.Errorf("%s: planned %q, expected %d moves of idle ranges", ranges, script(plan), moves)
		}
	}
}

// A range can look costly for a moment, such as after a stall. Its move must wait, but not be forgotten halfway.
func TestSamplingPausesMove(t *testing.T) {
	c := saturatedCluster(t)
	c.Ranges = parseRanges("a* b c | d* e f")
	c.Ranges[0].Cost, c.Ranges[1].Cost = 2000, 600
	c.Settings.Paused = map[string]bool{Replicas: true}
	c.Moves = map[ids.RangeID]*Move{10: {Scheduler: Hot, To: []ids.NodeID{nodeID("a"), nodeID("b"), nodeID("e")}}}
	plan := MakePlan(c)
	c.Moves = plan.Moves
	steps := append(plan.Steps, new(Planner).Advance(c, plan)...)
	if plan.Divide[10] == 0 || plan.Moves[10] == nil || slices.ContainsFunc(steps, func(s Step) bool { return s.Range == 10 }) {
		t.Errorf("divisions %v, moves %v, steps %v", plan.Divide, plan.Moves, steps)
	}
}

// The counts are even, but an idle range has taken the place of a piece.
func TestNewPiecesMoveWithoutCooldown(t *testing.T) {
	for age, moves := range map[time.Duration]bool{time.Minute: true, 10 * time.Minute: false} {
		c := parseCluster(t, "a b c d e f", "a* b c | a* b c | a b* c | a b c* | d* e f | d e* f | d e f*")
		for i := range 6 {
			r := &c.Ranges[i]
			r.Cost, r.SplitAt, r.ChangedAt = 6000, c.Now-age, c.Now
		}
		if plan := MakePlan(c); len(plan.Moves) > 0 != moves {
			t.Errorf("%v after the split: moves %v\n%s", age, plan.Moves, refusals(plan))
		}
	}
}

func TestSaturationElsewhereSpreadsLeaders(t *testing.T) {
	c := saturatedCluster(t)
	c.Settings.LeaderPolicy, c.Settings.Home = LeadersGathered, nodeID("f")
	var h Chooser
	h.Choose(c)
	c.Now += time.Minute
	if policy, why := h.Choose(c); policy != LeadersSpread || !strings.HasPrefix(why, "a used") {
		t.Errorf("chose %v, because %q", policy, why)
	}
}

func TestColdReadsSpreadLeaders(t *testing.T) {
	for others, want := range map[float64]LeaderPolicy{0.1: LeadersSpread, 1: LeadersGathered} {
		c := parseCluster(t, "a b c", "a* b c")
		c.Settings.Home = nodeID("a")
		for i, busy := range []float64{1, others, others} {
			c.Nodes[i].CPUs, c.Nodes[i].DiskBusy = 16, busy
		}
		var h Chooser
		for second := range 600 {
			c.Now += time.Second
			if c.Settings.LeaderPolicy, _ = h.Choose(c); second > 20 && c.Settings.LeaderPolicy != want {
				t.Fatalf("other disks at %v: policy %v after %d s", others, c.Settings.LeaderPolicy, second)
			}
		}
	}
}
