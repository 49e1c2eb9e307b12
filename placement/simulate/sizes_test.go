package simulate

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const gib = 1 << 30

// rest runs until the cluster is at rest, and returns what it did meanwhile.
func rest(t *testing.T, s *simulation) activity {
	t.Helper()
	s.resetActivity()
	if rested, err := s.settle(t.Context(), s.continueMoves); !rested {
		t.Fatalf("the cluster did not come to rest (error: %v)", err)
	}
	return s.result.Activity
}

func userRanges(s *simulation) []balancer.Range { return s.cluster.Ranges[2:] }

// scaleData multiplies the data of the segments for which factor returns other than 1.
func scaleData(s *simulation, factor func(g *segment) float64) {
	for _, r := range userRanges(s) {
		h := s.shardOf(&r)
		for i := range h.segments {
			h.segments[i].size *= factor(&h.segments[i])
		}
	}
}

// leastShare returns the lowest ratio of a node's data to the mean of the nodes that are up.
func leastShare(s *simulation) float64 {
	least, sum, count := math.Inf(1), 0.0, 0.0
	for _, n := range s.cluster.Nodes {
		if n.State == balancer.Up {
			least, sum, count = min(least, float64(n.DataBytes)), sum+float64(n.DataBytes), count+1
		}
	}
	return least / (sum / count)
}

func TestLoopThreeMembersKeepOneRange(t *testing.T) {
	for _, c := range []struct {
		disk, data string
		ranges     int
	}{{"256GiB", "3900MiB", 1}, {"256GiB", "5GiB", 2}, {"8GiB", "3GiB", 8}, {"1GiB", "400MiB", 2}} {
		s := prepareLoop(t, 1, fmt.Sprintf("nodes: [{count: 3, capacity: %s}]", c.disk), fmt.Sprintf("data: [{size: %s, writes: 3000, valueSize: 200}]", c.data))
		if got := len(userRanges(s)); got != c.ranges {
			t.Errorf("%s on disks of %s: %d ranges, want %d", c.data, c.disk, got, c.ranges)
		}
	}
}

// TestLoopInheritedRangesMerge: the cuts of an import or an upgrade go within a minute, under load, and without a copy.
// The cluster's own boundaries wait for mergeAfter.
func TestLoopInheritedRangesMerge(t *testing.T) {
	for _, nodes := range []int{3, 6, 9, 30} {
		for _, inherited := range []bool{true, false} {
			s := prepareLoop(t, 1, fmt.Sprintf("nodes: [{count: %d}]", nodes), "duration: 1m",
				fmt.Sprintf("ranges: {count: %d, size: 48MiB-200MiB, writes: %d}", 6*nodes, 1800/nodes/nodes))
			for i := range s.cluster.Ranges {
				s.cluster.Ranges[i].Inherited, s.cluster.Ranges[i].SplitAt = inherited, s.cluster.Now
			}
			want := 6 * nodes
			if inherited {
				want = nodes / 3
			}
			if a := finishLoop(t, s); len(userRanges(s)) != want || a.Copies > 0 {
				t.Errorf("%d nodes, inherited=%v: %d ranges after %d copies, want %d without any", nodes, inherited, len(userRanges(s)), a.Copies, want)
			}
		}
	}
}

// TestLoopSixNodes: however six nodes come to hold 3 GB, they end with few ranges, and copy little.
func TestLoopSixNodes(t *testing.T) {
	const data = 3e9
	join := func(s *simulation, count int) { s.addNodes(&NodeGroup{Count: count}) }
	grow := func(t *testing.T, s *simulation, pick func() *segment) {
		for range 300 {
			pick().size += data / 300
			s.runFor(t.Context(), Duration(2*time.Second))
		}
	}
	histories := map[string]func(t *testing.T, s *simulation){
		"three join at once": func(_ *testing.T, s *simulation) {
			scaleData(s, func(*segment) float64 { return data / mib })
			join(s, 3)
		},
		"three join in turn": func(t *testing.T, s *simulation) {
			scaleData(s, func(*segment) float64 { return data / mib })
			for range 3 {
				join(s, 1)
				s.runFor(t.Context(), Duration(time.Duration(s.rng.ExpFloat64()*float64(time.Minute))))
			}
		},
		"rising keys": func(t *testing.T, s *simulation) {
			join(s, 3)
			grow(t, s, func() *segment {
				h := s.shardOf(&s.cluster.Ranges[len(s.cluster.Ranges)-1])
				return &h.segments[len(h.segments)-1]
			})
		},
	}
	for name, history := range histories {
		t.Run(name, func(t *testing.T) {
			eachSeed(t, func(t *testing.T, seed uint64) {
				s := prepareLoop(t, seed, "nodes: [{count: 3}]", "data: [{size: 1MiB, writes: 500}]", "duration: 1m")
				history(t, s)
				copied := s.result.Activity.CopiedBytes
				copied += rest(t, s).CopiedBytes
				t.Logf("%d ranges, %.1f GB copied, the emptiest node has %.0f%% of its share", len(userRanges(s)), copied/1e9, 100*leastShare(s))
				atMost(t, "ranges", float64(len(userRanges(s))), 8)
				atMost(t, "share that a node lacks", 1-leastShare(s), 0.5)
				atMost(t, "bytes copied per byte of the new nodes' share", copied/(1.5*data), 2)
			})
		})
	}
}

// TestLoopRandomSizes grows and shrinks the data and the nodes of clusters with rules, zones and unequal disks.
func TestLoopRandomSizes(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		for i := range longtest.Pick(2, 10) {
			t.Run(fmt.Sprint(i), func(t *testing.T) { testRandomSizes(t, seed, rand.New(rand.NewPCG(seed, uint64(i)))) })
		}
	})
}

// TestLoopMergesLast has the histories in which a merge was once undone: for a node whose disk other files had nearly
// filled, and because the merged range's rounded weight took a node beyond its margin.
func TestLoopMergesLast(t *testing.T) {
	for _, history := range [][2]uint64{{20272, 4}, {20273, 4}, {771002, 3}, {771062, 3}} {
		seed, stream := history[0], history[1]
		t.Run(fmt.Sprint(seed), func(t *testing.T) { testRandomSizes(t, seed, rand.New(rand.NewPCG(seed, stream))) })
	}
}

func testRandomSizes(t *testing.T, seed uint64, rng *rand.Rand) {
	// Each group has a node in each zone, so that all zones have the same space.
	group := func(tier string) string {
		return fmt.Sprintf("{count: 3, capacity: %dGiB, labels: [{name: zone, values: [a, b, c]}, {name: tier, values: [%s]}]}", 8<<rng.IntN(5), tier)
	}
	lines := []string{
		list("nodes", []string{group("fast"), group("slow"), group("slow"), group("fast")}[:2+rng.IntN(3)]...),
		list("data", metadata("/fast/", 8, 100, 100), metadata("/rest/", 8, 100, 100)), "duration: 1m",
	}
	if rng.IntN(2) == 0 {
		lines = append(lines, "rules: [{prefix: /fast/, require: [tier=fast]}, {prefix: /rest/, forbid: [tier=fast]}]")
	}
	t.Log(strings.Join(lines, "\n"))
	s := prepareLoop(t, seed, lines...)
	merged := map[ids.RangeID]bool{} // since the last disturbance
	s.observe = func(step balancer.Step) {
		checkPlacement(t, s, s.find(step.Range), "after "+step.String())
		if step.Kind == balancer.Split && merged[step.Range] {
			t.Fatalf("a merge is undone: %v", step)
		}
		merged[step.Range] = merged[step.Range] || step.Kind == balancer.Merge
	}
	for range 8 {
		clear(merged)
		t.Log(disturb(s, rng))
		a := rest(t, s)
		t.Logf("%d ranges after %d splits, %d merges and %.1f GiB of copies", len(userRanges(s)), a.Splits, a.Merges, a.CopiedBytes/gib)
		checkSpace(t, s)
		if a := rest(t, s); a.Splits+a.Merges+a.Copies > 0 {
			t.Fatalf("at rest, the cluster made %d splits, %d merges and %d copies", a.Splits, a.Merges, a.Copies)
		}
	}
}

// peers returns the nodes that are up and have the zone and the tier of a node, including itself.
func peers(s *simulation, of *balancer.Node) (nodes []*balancer.Node) {
	for i := range s.cluster.Nodes {
		if n := &s.cluster.Nodes[i]; n.State == balancer.Up && n.Labels["zone"] == of.Labels["zone"] && n.Labels["tier"] == of.Labels["tier"] {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// disturb changes the data or the nodes, and says how. It never leaves a tier of a zone more than 70% full.
func disturb(s *simulation, rng *rand.Rand) string {
	fill := func(nodes []*balancer.Node, without *balancer.Node) float64 {
		var used, capacity uint64
		for _, n := range nodes {
			if used += n.CapacityBytes - n.FreeBytes; n != without {
				capacity += n.CapacityBytes
			}
		}
		return float64(used) / float64(capacity)
	}
	n := &s.cluster.Nodes[rng.IntN(len(s.cluster.Nodes))]
	switch rng.IntN(5) {
	case 0:
		labels := []Label{{Name: "zone", Values: []string{n.Labels["zone"]}}, {Name: "tier", Values: []string{n.Labels["tier"]}}}
		size := 8 << rng.IntN(5)
		s.addNodes(&NodeGroup{Count: 1, Capacity: Amount(size * gib), Labels: labels})
		return fmt.Sprintf("a node with %d GiB joins beside %s", size, n.Name)
	case 1:
		if n.State == balancer.Up && fill(peers(s, n), n) < 0.7 {
			n.State = balancer.Leaving
			return n.Name + " leaves"
		}
	case 2:
		if extra := 0.95*float64(n.CapacityBytes) - float64(n.CapacityBytes-n.FreeBytes); n.State == balancer.Up && fill(peers(s, n), n) < 0.5 {
			s.nodes[n.ID].otherBytes += min(extra, 0.85*float64(n.CapacityBytes)-s.nodes[n.ID].otherBytes)
			return "other files fill the disk of " + n.Name
		}
	}
	fullest := 0.0
	for i := range s.cluster.Nodes {
		if n := &s.cluster.Nodes[i]; n.State == balancer.Up {
			fullest = max(fullest, fill(peers(s, n), nil))
		}
	}
	factor, chosen := min(math.Pow(6, 2*rng.Float64()-0.7), 0.7/fullest), map[*directory]bool{}
	for _, dir := range s.workload.dirs {
		chosen[dir] = rng.IntN(2) == 0
	}
	scaleData(s, func(g *segment) float64 {
		if chosen[g.dir] {
			return factor
		}
		return 1
	})
	return fmt.Sprintf("half of the directories change their size by %.2f", factor)
}

// checkSpace fails if a leaving node has replicas, or if a disk is short of space while a peer has room for its data.
func checkSpace(t *testing.T, s *simulation) {
	t.Helper()
	freeMin := s.cluster.Settings.Effective().FreeMin
	roomy := func(n *balancer.Node) bool { return float64(n.FreeBytes) > freeMin*float64(n.CapacityBytes)+gib/2 }
	for i := range s.cluster.Nodes {
		switch n := &s.cluster.Nodes[i]; {
		case n.DataBytes == 0:
		case n.State == balancer.Leaving:
			t.Fatalf("%s is leaving, but still has %.1f GiB", n.Name, float64(n.DataBytes)/gib)
		case n.ShortOfSpace(freeMin) && slices.ContainsFunc(peers(s, n), roomy):
			t.Fatalf("%s has only %.1f of %d GiB free, although a peer has room", n.Name, float64(n.FreeBytes)/gib, n.CapacityBytes/gib)
		}
	}
}
