package simulate

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/balancer/link"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// fileSystem returns a data set in which a share of the writes are Txns of two random keys.
func fileSystem(prefix, size, linked string, writes, reads float64) string {
	return fmt.Sprintf("{prefix: %s, size: %s, valueSize: 200, linked: %s, writes: %g, reads: %g}", prefix, size, linked, writes, reads)
}

func setLinked(s *simulation, share float64) {
	for _, dir := range s.workload.dirs {
		dir.linked = share
	}
}

// rangesWith returns the ranges that have keys with a prefix.
func rangesWith(s *simulation, prefix string) (ranges []balancer.Range) {
	for _, r := range userRanges(s) {
		if r.Desc.Span.Overlaps(prefixSpan(prefix)) {
			ranges = append(ranges, r)
		}
	}
	return ranges
}

func wantRanges(t *testing.T, s *simulation, when string, want int) {
	t.Helper()
	if got := len(userRanges(s)); got != want {
		t.Fatalf("%s: %d ranges, want %d\n%s", when, got, want, explainFirst(s))
	}
}

func explainFirst(s *simulation) string {
	return strings.Join(balancer.Explain(&s.cluster, userRanges(s)[0].Desc.ID), "\n")
}

func wantText(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing from:\n%s", part, text)
		}
	}
}

// wantStill fails if a cluster at rest changes again.
func wantStill(t *testing.T, s *simulation) {
	t.Helper()
	if a := rest(t, s); a.Splits+a.Merges+a.Copies > 0 {
		t.Fatalf("at rest, the cluster made %d splits, %d merges and %d copies", a.Splits, a.Merges, a.Copies)
	}
}

// A simulation of a live cluster cannot sample its writes, so it has to keep the links that the cluster has found.
func TestLiveClusterKeepsItsLinks(t *testing.T) {
	s := prepareLoop(t, 1, "nodes: [{count: 3}]", list("data", fileSystem("/fs/", "3GiB", "100%", 1000, 1000)), "duration: 1m")
	scaleData(s, func(*segment) float64 { return 4 })
	rest(t, s)
	for _, linked := range []bool{true, false} {
		live := s.cluster
		if !linked {
			live.Links.Links = nil
		}
		scenario, err := ParseFor(&live, []byte("duration: 1m"))
		if err != nil {
			t.Fatal(err)
		}
		if splits := rest(t, build(scenario)).Splits; (splits == 0) != linked {
			t.Errorf("linked %v: a range of 12 GiB is split %d times", linked, splits)
		}
	}
}

// TestLoopLinkedStoreStaysWhole: added nodes get no piece of a linked store, and still get their share of any other.
func TestLoopLinkedStoreStaysWhole(t *testing.T) {
	for linked, whole := range map[string]bool{"100%": true, "70%": true, "20%": false} {
		s := prepareLoop(t, 1, "nodes: [{count: 3}]", list("data", fileSystem("/fs/", "3GiB", linked, 1000, 1000)), "duration: 1m")
		scaleData(s, func(*segment) float64 { return 7.0 / 3 })
		s.addNodes(&NodeGroup{Count: 3})
		a := rest(t, s)
		if !whole {
			atMost(t, "share that a node lacks", 1-leastShare(s), 0.5)
			wantText(t, explainFirst(s), "its keys are not linked")
			continue
		}
		if a.Splits > 0 || a.CopiedBytes > mib {
			t.Errorf("%s linked: %d splits, and %.0f bytes copied", linked, a.Splits, a.CopiedBytes)
		}
		wantText(t, explainFirst(s), "its keys are linked: ", "% of the writes cross", "split above 16.0 GiB", "next: nothing")
		wantText(t, strings.Join(balancer.ExplainNode(&s.cluster, 6), "\n"), "linked keys: it holds none of their 7.0 GiB")
		first := s.find(ids.FirstUserRange)
		first.Kept = true
		wantText(t, explainFirst(s), "an operator has set one of its boundaries")
		first.Kept = false
		if refusals := s.plan().Refusals; len(refusals) > 0 {
			t.Errorf("%s linked: at rest, the plan has the refusals %v", linked, refusals)
		}
	}
}

// splitStore returns a store that was spread over six nodes before its writes became Txns.
func splitStore(t *testing.T, seed uint64, nodes, size string, writes, reads float64) *simulation {
	t.Helper()
	s := prepareLoop(t, seed, nodes, list("data", fileSystem("/fs/", size, "1%", writes, reads)), "duration: 1m")
	if len(userRanges(s)) < 2 {
		t.Fatal("the store was not split")
	}
	setLinked(s, 1)
	return s
}

// TestLoopLinkedStoreComesTogether: its ranges wait for mergeAfter, and then merge with few copies, however busy they are.
func TestLoopLinkedStoreComesTogether(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		for _, load := range []rates{{100, 100}, {20_000, 20_000}, {300, 6000}} {
			s := splitStore(t, seed, list("nodes", zoned(6, 4, "256GiB")), "7GiB", load.writes, load.reads)
			s.observe = func(step balancer.Step) {
				checkPlacement(t, s, s.find(step.Range), "after "+step.String())
				if link := s.cluster.Links; step.Scheduler == balancer.MergeRanges && link.At.Sub(link.Links[0].Since) < time.Hour {
					t.Fatalf("the link is new: %v", step)
				}
			}
			for range 100 { // the earlier puts have to leave the recent samples
				s.advance(s.cluster.Now + 10*time.Second)
				s.plan()
			}
			wantText(t, explainFirst(s), "ranges with 7.0 GiB of linked keys", "the ranges merge on n")
			a := rest(t, s)
			wantRanges(t, s, "at rest", 1)
			atMost(t, "copies of each byte", a.CopiedBytes/(7*gib), 1.6)
			wantStill(t, s)
		}
	})
}

// The wait after an obstacle names it, and follows a change of mergeAfter.
func TestLoopLinkedWaitFollowsSetting(t *testing.T) {
	s := splitStore(t, 1, list("nodes", zoned(6, 4, "256GiB")), "7GiB", 100, 100)
	pass := func(plans int) {
		for range plans {
			s.advance(s.cluster.Now + 10*time.Second)
			s.plan()
		}
	}
	s.cluster.Settings.Paused[balancer.MergeRanges] = true
	pass(100)
	s.cluster.Settings.Paused[balancer.MergeRanges] = false
	pass(6)
	wantText(t, explainFirst(s), "they wait another 59m after the end of this obstacle: the merge scheduler is paused")
	s.cluster.Settings.MergeAfter = 30 * time.Second
	pass(1)
	wantText(t, explainFirst(s), "the ranges merge on n")
}

// TestLoopLinkedStoreStaysApart: nothing moves for a merge that cannot happen, or would be undone.
func TestLoopLinkedStoreStaysApart(t *testing.T) {
	for _, c := range []struct {
		disk, size    string
		writes, reads float64
		why           string
	}{
		{"1TiB", "20GiB", 100, 100, "too large for one range"},
		{"32GiB", "2800MiB", 100, 100, "the staging space"},
		{"128GiB", "7GiB", 100, 100, "the staging space"},
		{"1TiB", "2GiB", 2000, 300_000, "spread load"},
	} {
		s := splitStore(t, 1, fmt.Sprintf("nodes: [{count: 6, capacity: %s}]", c.disk), c.size, c.writes, c.reads)
		rest(t, s)
		if a := rest(t, s); a.Splits+a.Merges+a.Copies > 0 || len(userRanges(s)) == 1 {
			t.Errorf("%s: %d ranges after %d splits, %d merges and %d copies", c.why, len(userRanges(s)), a.Splits, a.Merges, a.Copies)
		}
		wantText(t, explainFirst(s), "the ranges are not merged", c.why)
	}
}

// TestLoopLinkedStoreDividedForLoad: with this many reads, load divides a linked range, although it has too few for the
// planner to foresee that. The pieces must not merge again until the load ends.
func TestLoopLinkedStoreDividedForLoad(t *testing.T) {
	s := prepareLoop(t, 1, "nodes: [{count: 3, cpus: 1}]", list("data", fileSystem("/fs/", "1GiB", "100%", 300, 600)), "duration: 1m")
	s.addNodes(&NodeGroup{Count: 3, CPUs: 1})
	rest(t, s)
	wantRanges(t, s, "with little load", 1)
	s.workload.dirs[0].factor = 40
	if a := rest(t, s); a.Splits == 0 || a.Merges > 0 {
		t.Fatalf("under load: %d splits and %d merges\n%s", a.Splits, a.Merges, explainFirst(s))
	}
	s.workload.dirs[0].factor = 1
	rest(t, s)
	if a := rest(t, s); a.Copies > 0 || len(userRanges(s)) == 1 {
		t.Fatalf("in a quiet night, %d copies have left %d ranges", a.Copies, len(userRanges(s)))
	}
	s.advance(s.cluster.Now + 24*time.Hour)
	rest(t, s)
	wantRanges(t, s, "a day after the load", 1)
}

// TestLoopLinkEnds: a store whose Txns have become puts is spread like any other.
func TestLoopLinkEnds(t *testing.T) {
	s := prepareLoop(t, 1, "nodes: [{count: 3}]", list("data", fileSystem("/fs/", "3GiB", "100%", 1000, 0)), "duration: 1m")
	s.addNodes(&NodeGroup{Count: 3})
	setLinked(s, 0)
	for range 4 {
		rest(t, s)
	}
	atMost(t, "share that a node lacks", 1-leastShare(s), 0.5)
}

// TestLoopLinkedTenants: added nodes get whole tenants.
func TestLoopLinkedTenants(t *testing.T) {
	var tenants []string
	for i, size := range []string{"1500MiB", "2500MiB", "2GiB", "2GiB"} {
		tenants = append(tenants, fileSystem(fmt.Sprintf("/%d/", i), size, "100%", 500, 500))
	}
	s := prepareLoop(t, 1, "nodes: [{count: 3}]", list("data", tenants...), "duration: 1m")
	s.addNodes(&NodeGroup{Count: 3})
	rest(t, s)
	wantStill(t, s)
	for _, r := range userRanges(s) {
		if share := s.cluster.Links.Cheapest[r.Desc.ID]; s.cluster.Links.Links.Of(r.Desc.Span) == nil && share.Share > 0.2 {
			t.Errorf("%v is not linked, although %.2f of its writes would cross a split", r.Desc, share.Share)
		}
	}
	atMost(t, "ranges", float64(len(userRanges(s))), 5)
	atMost(t, "share that a node lacks", 1-leastShare(s), 0.6)
}

// TestLoopLinkedLimit: a growing linked range is split at 16 GiB, or at the least staging space of its nodes.
func TestLoopLinkedLimit(t *testing.T) {
	third := func(s *simulation) *balancer.Node { return &s.cluster.Nodes[2] }
	for name, c := range map[string]struct {
		thirdDisk string
		change    func(s *simulation)
		limitGiB  float64
	}{
		"large disks":    {"1TiB", func(*simulation) {}, 16},
		"a smaller disk": {"128GiB", func(*simulation) {}, 11.8},
		"a disk fills": {"1TiB", func(s *simulation) {
			s.nodes[third(s).ID].otherBytes = 1<<40 - 14*gib // the range takes its part of the rest
		}, 6.5},
		"a node is down": {"128GiB", func(s *simulation) {
			n := third(s)
			n.CapacityBytes = 0 // only its record is left
			n.StagingBytes = 11800 * gib / 1000
			s.stop([]int{2}, 0)
		}, 11.8},
		"a node's disk is unknown": {"1TiB", func(s *simulation) { third(s).CapacityBytes = 0 }, 4},
	} {
		nodes := fmt.Sprintf("nodes: [{count: 2}, {count: 1, capacity: %s}]", c.thirdDisk)
		s := prepareLoop(t, 1, nodes, list("data", fileSystem("/fs/", "1GiB", "100%", 1000, 0)), "duration: 1m")
		c.change(s)
		size := 1.0
		for len(userRanges(s)) == 1 && size < 20 {
			scaleData(s, func(*segment) float64 { return 1.02 })
			size *= 1.02
			s.runFor(t.Context(), s.PlanEvery)
		}
		if size < c.limitGiB || size > 1.03*c.limitGiB {
			t.Errorf("%s: the range was split at %.1f GiB, want %.1f", name, size, c.limitGiB)
		}
		rest(t, s)
		wantStill(t, s)
		atMost(t, name+": ranges", float64(len(userRanges(s))), 3) // the smaller piece may not be linked by itself
	}
}

// TestLoopRandomLinks changes the data and the nodes of clusters with unequal disks, and a linked store beside another.
func TestLoopRandomLinks(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		for i := range longtest.Pick(1, 10) {
			t.Run(fmt.Sprint(i), func(t *testing.T) { testRandomLinks(t, seed, rand.New(rand.NewPCG(seed, uint64(i)))) })
		}
	})
}

// In these histories, a link has absorbed its neighbor and ended, and a link that came together has undone a merge.
func TestLoopLinksComeToRest(t *testing.T) {
	longtest.Skip(t) // shorter histories draw other disturbances
	testRandomLinks(t, 9, rand.New(rand.NewPCG(9, 1)))
	testRandomLinks(t, 1, rand.New(rand.NewPCG(1, 7)))
}

func sameSpans(a, b link.Links) bool {
	return slices.EqualFunc(a, b, func(x, y link.Link) bool { return x.Span.Covers(y.Span) && y.Span.Covers(x.Span) })
}

func testRandomLinks(t *testing.T, seed uint64, rng *rand.Rand) {
	var groups []string
	for range 2 + rng.IntN(2) {
		groups = append(groups, fmt.Sprintf("{count: 3, capacity: %dGiB, labels: [{name: zone, values: [a, b, c]}]}", 32<<rng.IntN(5)))
	}
	size := fmt.Sprintf("%dMiB", 512<<rng.IntN(5))
	lines := []string{list("nodes", groups...), list("data", fileSystem("/fs/", size, "100%", 500, 500), metadata("/rest/", 8, 100, 100)), "duration: 1m"}
	t.Log(strings.Join(lines, "\n"))
	s := prepareLoop(t, seed, lines...)
	merged := map[ids.RangeID]bool{} // since the last disturbance
	var links link.Links             // at the last step
	s.observe = func(step balancer.Step) {
		if !sameSpans(links, s.cluster.Links.Links) { // that changes the nodes' shares
			clear(merged)
		}
		links = s.cluster.Links.Links
		checkPlacement(t, s, s.find(step.Range), "after "+step.String())
		if step.Kind == balancer.Split && merged[step.Range] {
			t.Fatalf("a merge is undone: %v", step)
		}
		merged[step.Range] = merged[step.Range] || step.Kind == balancer.Merge
	}
	for range longtest.Pick(4, 8) {
		clear(merged)
		t.Log(disturb(s, rng))
		a := rest(t, s)
		t.Logf("%d ranges (%d of /fs/) after %d splits, %d merges and %.1f GiB of copies",
			len(userRanges(s)), len(rangesWith(s, "/fs/")), a.Splits, a.Merges, a.CopiedBytes/gib)
		checkSpace(t, s)
		// A span near the threshold may be found at any time, and a link that the change contradicts takes a day to end.
		changes := 0
		for began, settled := s.cluster.Now, false; !settled; {
			if s.cluster.Now-began > 72*time.Hour {
				t.Fatal("the links keep changing")
			}
			before := s.cluster.Links
			a := rest(t, s)
			changes = a.Splits + a.Merges + a.Copies
			recent := func(l link.Link) bool { return before.At.Sub(l.Since) < time.Hour }
			settled = sameSpans(s.cluster.Links.Links, before.Links) && !slices.ContainsFunc(s.cluster.Links.Links, recent)
		}
		if changes > 0 {
			t.Fatalf("at rest, the cluster made %d splits, merges and copies", changes)
		}
		waiting := func(line string) bool { return strings.HasPrefix(line, "the ranges merge on") }
		if lines := balancer.Explain(&s.cluster, rangesWith(s, "/fs/")[0].Desc.ID); slices.ContainsFunc(lines, waiting) {
			t.Fatalf("at rest, linked ranges have yet to merge:\n%s", strings.Join(lines, "\n"))
		}
	}
}
