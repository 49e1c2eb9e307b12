package balancer

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/placement/internal/space"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// largeRanges gives each range 4 GiB, and the named nodes some free GiB of their 100.
func largeRanges(t *testing.T, nodes, ranges string, free map[string]uint64) *Cluster {
	c := parseCluster(t, nodes, ranges)
	quiet(c)
	c.Settings.SplitBytes = 64 << 30
	for i := range c.Ranges {
		c.Ranges[i].Bytes = 4 << 30
	}
	for i := range c.Nodes {
		if gib, ok := free[c.Nodes[i].Name]; ok {
			c.Nodes[i].FreeBytes = gib << 30
		}
	}
	return c
}

func shortfallOf(c *Cluster) *space.Shortfall {
	var p Planner
	p.Plan(c)
	return p.Work().Shortfall
}

// TestEverySchedulerChecksSpace: node d accepts replicas, and gets exactly as many as it has space for.
func TestEverySchedulerChecksSpace(t *testing.T) {
	const same = "a* b c | a* b c | a* b c"
	for _, tc := range []struct {
		name, nodes, ranges string
		set                 func(c *Cluster)
	}{
		{"repair", "a b c:lost d", same, nil},
		{"decommission", "a b c:leaving d", same, nil},
		{"spread", "a/1 b/2 c/2 d/3", same, nil},
		{"factor", "a b c d", same, func(c *Cluster) { c.Settings.Replicas = 4 }},
		{"rule", "a/1 b/1 c/2 d/1", same, func(c *Cluster) { c.Settings.Rules = rule.NewSet(&rule.Rule{Forbid: []string{"zone=2"}}) }},
		{"rebalancing", "a b c d", same + "|" + same, func(c *Cluster) { delete(c.Settings.Paused, Replicas) }},
		{"merge", "a b c d", "a* b d | a* b c | a* b d | a* b c", func(c *Cluster) { delete(c.Settings.Paused, MergeRanges) }},
		{"learner member", "a b c d", same, func(c *Cluster) {
			delete(c.Settings.Paused, Replicas)
			c.Nodes[3].Labels = map[string]string{ids.LearnerLabel: "true"}
		}},
	} {
		for _, d := range []struct{ free, reserved, copies uint64 }{{11, 0, 0}, {15, 0, 1}, {15, 4, 0}, {19, 0, 2}} {
			c := largeRanges(t, tc.nodes, tc.ranges, map[string]uint64{"d": d.free})
			if c.Nodes[3].Reserved = d.reserved << 30; tc.set != nil {
				tc.set(c)
			}
			if got := script(MakePlan(c)); strings.Count(got, "add d") != int(d.copies) {
				t.Errorf("%s with %+v: %q", tc.name, d, got)
			}
		}
	}
}

// TestTargetWithoutSpace: node d would be the best target, but lacks 3 GiB.
func TestTargetWithoutSpace(t *testing.T) {
	const lacks = "not enough disk space for 1 replica: about 3.0 GiB more must be free (d 3.0 GiB)"
	for _, tc := range []struct{ name, nodes, steps, shortfall string }{
		{"another node of the zone is used", "a/1 b/2 c/3:leaving d/3 e/3", "10 add e", "<nil>"},
		{"a repair gives up the zone", "a/1 b/2 c/3:lost d/3 e/1", "10 add e", "<nil>"},
		{"a decommission does not", "a/1 b/2 c/3:leaving d/3 e/1", "", lacks},
		{"unless the range never had it", "a/1 b/2 c/1:leaving d/3 e/1", "10 add e", "<nil>"},
		{"no other node", "a b c:lost d", "", lacks},
		{"space would not help", "a b c:leaving d:draining", "", "<nil>"},
	} {
		c := largeRanges(t, tc.nodes, "a* b c", map[string]uint64{"d": 11})
		plan := MakePlan(c)
		if got := fmt.Sprint(shortfallOf(c)); script(plan) != tc.steps || got != tc.shortfall ||
			strings.Contains(refusals(plan), noSpace) != (got == lacks) {
			t.Errorf("%s: steps %q, shortfall %s, refusals:\n%s", tc.name, script(plan), got, refusals(plan))
		}
	}
}

// TestRepairGetsSpaceFirst: node d has space for the repair once a reservation ends, unless a smaller move takes it.
func TestRepairGetsSpaceFirst(t *testing.T) {
	c := largeRanges(t, "a b c:lost d f", "a* b c | a* b f", map[string]uint64{"d": 13, "f": 9})
	c.Nodes[3].Reserved, c.Ranges[1].Bytes = 2<<30, 1<<29
	delete(c.Settings.Paused, Replicas)
	c.Moves = map[ids.RangeID]*Move{11: {To: []ids.NodeID{c.Nodes[0].ID, c.Nodes[1].ID, c.Nodes[3].ID}, Scheduler: Replicas}}
	if plan := MakePlan(c); script(plan) != "" || plan.Waiting != 1 {
		t.Errorf("%d repairs wait for %q", plan.Waiting, script(plan))
	}
	c.Nodes[3].Reserved, c.Ranges[0].Bytes, c.Ranges[0].Desc.ID = 20<<30, 0, ids.PlacementRange
	if got := script(MakePlan(c)); !strings.Contains(got, "add d") {
		t.Errorf("the repair of the placement group waits for reservations: %q", got)
	}
}

func TestLearnerReplacesLeaverOfItsZone(t *testing.T) {
	for replicas, want := range map[string]string{
		"a b f* e+": "10 promote e -b", "a b* c e+ d-": "10 add f", "a b* c e+ d+": "10 promote d -a",
	} {
		c := largeRanges(t, "a/1:leaving b/2:leaving c/3:leaving d/1 e/2 f/3", replicas, nil)
		if got := script(MakePlan(c)); got != want {
			t.Errorf("%s: %q, want %q", replicas, got, want)
		}
	}
}

// TestForecastKnowsCompression: 16 GiB of ranges fit into 10 GiB if they take a quarter of their size on disk.
func TestForecastKnowsCompression(t *testing.T) {
	for stored, fits := range map[uint64]bool{0: false, 4: true, 16: false} {
		c := largeRanges(t, "a b c:leaving d", "a* b c | a* b c | a* b c | a* b c", map[string]uint64{"d": 20})
		for i := range 3 {
			c.Nodes[i].DataBytes = stored << 30
		}
		if short := shortfallOf(Outcome(c)); (short == nil) != fits || c.Nodes[3].FreeBytes != 20<<30 {
			t.Errorf("with %d GiB on disk: %v", stored, short)
		}
	}
}

// TestLoneLearnerBlocksNothing: the fifth replica fits nowhere, so the fourth cannot vote.
func TestLoneLearnerBlocksNothing(t *testing.T) {
	for free, want := range map[uint64]string{50: "10 split", 7: "10 remove -d"} {
		c := largeRanges(t, "a b c d e:full", "a* b c d+", map[string]uint64{"d": free})
		c.Settings.Replicas, c.Settings.SplitBytes, c.Ranges[0].SplitKey = 5, 1<<30, key(1)
		if got := script(MakePlan(c)); !strings.HasPrefix(got, want) {
			t.Errorf("with %d GiB free: %q, want %q", free, got, want)
		}
	}
}

func TestFullNodesAreNotCalledDrained(t *testing.T) {
	c := parseCluster(t, "a b c:leaving", "a* b c")
	c.Nodes[0].Unfit, c.Nodes[1].Unfit = "is short of disk space", "is short of disk space"
	if got := refusals(MakePlan(c)); strings.Contains(got, "drained") || !strings.Contains(got, "b is short of disk space") {
		t.Error(got)
	}
}

// TestCommandsOnTightDisks gives a command to a cluster with little free space. No node becomes short of space. The
// cluster comes to rest, and the command completes once the nodes get what the shortfall asks for.
//
//longtest:long
//longtest:search
func TestCommandsOnTightDisks(t *testing.T) {
	for seed := range longtest.Seeds(randomRuns()) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			nodes := 6 + 3*(seed%3)
			d := newDisks(t, uint64(seed), zonesOf([]string{"-", "abc"}[seed%2], nodes), 6*nodes)
			most := 1 + d.IntN(diskBytes/3)
			for i := range d.Nodes {
				d.Nodes[i].Name, d.other[i] = fmt.Sprint(i), d.Nodes[i].FreeBytes-diskBytes/11-uint64(d.IntN(most))
			}
			d.rest()
			done := d.command()
			forecast := shortfallOf(Outcome(&d.Cluster))
			d.neverShort = true
			for remedies := 0; ; remedies++ {
				d.rest()
				short := shortfallOf(&d.Cluster)
				// Only a decommission within zones leaves no choice that could strand a later replica.
				exact := d.Nodes[0].State == Leaving && d.Nodes[0].Labels != nil
				missed := forecast == nil && short != nil && (exact || short.Replicas > len(d.Ranges)/4)
				if done() != (short == nil) || missed || remedies > 5 {
					t.Fatalf("done: %v; forecast: %v; after %d remedies: %v", done(), forecast, remedies, short)
				}
				if short == nil {
					return
				}
				for _, need := range short.Needs {
					d.other[slices.IndexFunc(d.Nodes, func(n Node) bool { return n.Name == need.Node })] -= need.Bytes
				}
			}
		})
	}
}

// command raises the replication factor, or takes all replicas off some nodes. It returns whether that is complete.
func (d *disks) command() (done func() bool) {
	kind, emptied := d.IntN(3), 1+d.IntN(3)
	if kind == 0 {
		d.Settings.Replicas = 4 + d.IntN(2)
		return func() bool {
			return !slices.ContainsFunc(d.Ranges, func(r Range) bool { return r.Desc.Voters() < d.Settings.Replicas })
		}
	}
	for i := range emptied {
		if n := &d.Nodes[i]; kind == 1 || n.Labels != nil { // a rule takes precedence over zones, which the farm would reject
			n.State = Leaving
		} else {
			n.Labels, d.Settings.Rules = map[string]string{"disk": "hdd"}, rule.NewSet(&rule.Rule{Forbid: []string{"disk=hdd"}})
		}
	}
	return func() bool { return slices.Max(d.counts()[:emptied]) == 0 }
}
