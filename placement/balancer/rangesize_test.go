package balancer

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer/trend"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// onDemand returns a cluster with automatic sizes whose ranges hold some MiB each. Leaders are colocated on node a.
func onDemand(t *testing.T, nodes, ranges string, mib ...uint64) *Cluster {
	c := parseCluster(t, nodes, ranges)
	c.Settings = Settings{OnDemand: true, Home: nodeID("a")}
	for i := range c.Nodes {
		c.Nodes[i].CPUs, c.Nodes[i].UsedCPUs = 4, 0.1
	}
	for i := range c.Ranges {
		r := &c.Ranges[i]
		if r.Bytes = mib[i] << 20; mib[i] > 256 {
			r.SplitKey = append(key(i), 'm')
		}
	}
	return c
}

func kinds(plan *Plan) string {
	var all []string
	for _, s := range plan.Steps {
		if s.Kind != TransferLeader {
			all = append(all, s.Kind.String())
		}
	}
	return strings.Join(all, " ")
}

func TestRangeLimit(t *testing.T) {
	for _, test := range []struct {
		edit  func(c *Cluster)
		split uint64
		why   string
	}{
		{func(*Cluster) {}, 4 << 30, "automatic"},
		{func(c *Cluster) { smallDisk(&c.Nodes[1]) }, 512 << 20, "automatic, lowered because b can receive only 512.0 MiB on disk, with history"},
		{func(c *Cluster) { c.Nodes[1].CapacityBytes = 100 << 20 }, 32 << 20, "automatic, lowered because b can receive only 32.0 MiB on disk, with history"},
		{func(c *Cluster) {
			c.Nodes[1].DiskBytes, c.Nodes[1].CapacityBytes, c.Nodes[1].FreeBytes = 100<<30, 10<<30, 9<<30
		}, 4 << 30, "automatic"},
		{func(c *Cluster) { c.Nodes[1].CapacityBytes, c.Nodes[1].State = 8<<30, Gone }, 4 << 30, "automatic"},
		{func(c *Cluster) { c.Settings = Settings{SplitBytes: 16 << 30} }, 16 << 30, "set by splitBytes"},
		{func(c *Cluster) { c.Settings = Settings{MergeBytes: 1 << 20} }, 256 << 20, "fixed because mergeBytes is set"},
	} {
		c := onDemand(t, "a b c", "a* b c", 1)
		test.edit(c)
		if got := c.RangeLimit(); got.Split != test.split || got.Why != test.why {
			t.Errorf("got %+v, want %d (%s)", got, test.split, test.why)
		}
		// Staging space limits the size on disk, so a range that compresses well may have more current data than that.
		why, _, lowered := strings.Cut(test.why, ", lowered")
		want := "(" + why + ")"
		if lowered {
			want = fmt.Sprintf("4.0 GiB of current data %s, or above the %s on disk, with history, that b can receive", want, humanize.Bytes(test.split))
		}
		if lines := strings.Join(Explain(c, 10), "\n"); !strings.Contains(lines, want) {
			t.Errorf("the explanation lacks %q:\n%s", want, lines)
		}
	}
}

func TestSplitOnDemand(t *testing.T) {
	first := func(edit func(r *Range)) func(*Cluster) { return func(c *Cluster) { edit(&c.Ranges[0]) } }
	for name, test := range map[string]struct {
		nodes, ranges string
		mib           []uint64
		edit          func(c *Cluster)
		want          string
	}{
		"below the limit":    {"a b c", "a* b c", []uint64{4000}, nil, ""},
		"above the limit":    {"a b c", "a* b c", []uint64{4200}, nil, "split"},
		"with history":       {"a b c", "a* b c", []uint64{8000}, first(func(r *Range) { r.History = 4000 << 20 }), ""},
		"too much history":   {"a b c", "a* b c", []uint64{8400}, first(func(r *Range) { r.History = 8000 << 20 }), "split"},
		"busy":               {"a b c", "a* b c", []uint64{1000}, first(func(r *Range) { r.Writes = 20_000 }), ""},
		"busy above a rate":  {"a b c", "a* b c", []uint64{1000}, func(c *Cluster) { c.Ranges[0].Writes, c.Settings.SplitLoad = 200, 100 }, "split"},
		"many leased keys":   {"a b c", "a* b c", []uint64{300}, first(func(r *Range) { r.LeasedBytes = 70 << 20 }), "split"},
		"small, leased keys": {"a b c", "a* b c", []uint64{200}, first(func(r *Range) { r.LeasedBytes = 70 << 20 }), ""},

		"an empty node":                 {"a b c d", "a* b c", []uint64{3000}, nil, "split"},
		"an empty node without space":   {"a b c d", "a* b c", []uint64{3000}, func(c *Cluster) { c.Nodes[3].FreeBytes = 10<<30 + 100<<20 }, ""},
		"an empty node with some space": {"a b c d", "a* b c", []uint64{3000}, func(c *Cluster) { c.Nodes[3].FreeBytes = 11 << 30 }, "split"},
		"empty nodes beside busy ones": {"a b c d e f", "a* b c", []uint64{3000}, func(c *Cluster) {
			c.Trends = trend.Resume(nil)
			c.HotSince, c.Trends.Nodes = map[ids.NodeID]time.Duration{}, map[ids.NodeID]trend.Node{}
			for _, n := range c.Nodes[:3] {
				c.Trends.Nodes[n.ID] = trend.Node{StrainedAt: c.Now}
			}
		}, "split"},
		"an empty node, a small":   {"a b c d", "a* b c", []uint64{250}, nil, ""},
		"only history is large":    {"a b c d", "a* b c", []uint64{3000}, first(func(r *Range) { r.History = 2900 << 20 }), ""},
		"a piece fits":             {"a b c d e f", "a* b c | a* b c", []uint64{1500, 1500}, nil, "add-learner"},
		"half a share is enough":   {"a b c d e f", "a* b c | d* e f", []uint64{2100, 900}, nil, ""},
		"less than half a share":   {"a b c d e f", "a* b c | d* e f", []uint64{2500, 500}, nil, "split"},
		"a pinned range counts":    {"a b c d e f", "a* b c | d* e f", []uint64{1500, 1500}, first(func(r *Range) { r.Pinned = true }), ""},
		"a size is not known":      {"a b c d e f", "a* b c | d* e f", []uint64{0, 1500}, first(func(r *Range) { r.Unmeasured = true }), ""},
		"the middle is not known":  {"a b c d", "a* b c", []uint64{3000}, func(c *Cluster) { c.Ranges[0].SplitKey, c.Ranges[0].SplitAt = nil, c.Now }, ""},
		"a repair does not wait":   {"a b c:lost d e", "a* b c", []uint64{3000}, nil, "add-learner"},
		"a repair needs the space": {"a b c:lost d", "a* b c", []uint64{3000}, func(c *Cluster) { c.Nodes[3].FreeBytes = 10<<30 + 300<<20 }, "split"},
		"history needs the space": {"a b c:lost d", "a* b c", []uint64{6000}, func(c *Cluster) {
			c.Ranges[0].History, c.Nodes[3].FreeBytes = 5800<<20, 12<<30
		}, "split"},
		"the space is in the wrong zone": {"a/x b/y c/z:leaving d/z:full e/x", "a* b c", []uint64{3000}, func(c *Cluster) { c.Nodes[4].FreeBytes = 10<<30 + 300<<20 }, ""},
		"no piece would fit":             {"a b c:lost d", "a* b c", []uint64{3000}, func(c *Cluster) { c.Nodes[3].FreeBytes = 10<<30 + 100<<20 }, ""},
	} {
		c := onDemand(t, test.nodes, test.ranges, test.mib...)
		if test.edit != nil {
			test.edit(c)
		}
		if plan := MakePlan(c); kinds(plan) != test.want {
			t.Errorf("%s: got %q, want %q\n%s", name, script(plan), test.want, refusals(plan))
		}
	}
}

func TestMergeInPlace(t *testing.T) {
	right := func(edit func(r *Range)) func(*Cluster) { return func(c *Cluster) { edit(&c.Ranges[1]) } }
	both := func(edit func(r *Range)) func(*Cluster) {
		return func(c *Cluster) { edit(&c.Ranges[0]); edit(&c.Ranges[1]) }
	}
	busy := both(func(r *Range) { r.Writes, r.Cost, r.Worker = 5000, 5000, 0.2 })
	for name, test := range map[string]struct {
		edit   func(c *Cluster)
		merges bool
	}{
		"quiet":                     {func(*Cluster) {}, true},
		"with a fixed size":         {func(c *Cluster) { c.Settings = Settings{SplitBytes: 4 << 30} }, false},
		"near the limit":            {right(func(r *Range) { r.Bytes = 2500 << 20 }), false},
		"near it only with history": {right(func(r *Range) { r.Bytes, r.History = 2500<<20, 1500<<20 }), true},
		"just split":                {func(c *Cluster) { c.Ranges[1].SplitAt = c.Now - time.Minute }, false},
		"just imported":             {func(c *Cluster) { c.Ranges[1].SplitAt, c.Ranges[1].Inherited = c.Now, true }, true},
		"split by an operator":      {right(func(r *Range) { r.Kept, r.Inherited = true, true }), false},
		"unmeasured":                {right(func(r *Range) { r.Unmeasured = true }), false},
		"some leased keys":          {both(func(r *Range) { r.LeasedBytes = 20 << 20 }), true},
		"many leased keys":          {both(func(r *Range) { r.LeasedBytes = 30 << 20 }), false},
		"leased keys, a fixed size": {func(c *Cluster) {
			c.Settings = Settings{SplitBytes: 16 << 30}
			c.Ranges[0].LeasedBytes = 60 << 20
		}, false},
		"busy on one leader": {busy, true},
		"busy on two leaders": {func(c *Cluster) {
			busy(c)
			c.Ranges[1].Leader, c.Settings.LeaderPolicy = nodeID("b"), LeadersSpread
		}, false},
		"busy on two workers": {func(c *Cluster) { busy(c); c.Ranges[0].Worker = 0.5 }, false},
		"busy on a full machine": {func(c *Cluster) {
			busy(c)
			c.Ranges[0].Worker, c.Nodes[0].MachineBusy = 0.5, 1
		}, true},
		"busy above a rate": {func(c *Cluster) { busy(c); c.Settings.SplitLoad = 8000 }, false},
	} {
		c := onDemand(t, "a b c", "a* b c | a* b c", 1000, 1000)
		test.edit(c)
		if plan := MakePlan(c); strings.Contains(kinds(plan), "merge") != test.merges {
			t.Errorf("%s: got %q, want a merge: %v", name, script(plan), test.merges)
		}
	}
}

// TestLargeNeighborsStayApart: large ranges neither move for a merge, nor merge while a node needs a piece of them.
func TestLargeNeighborsStayApart(t *testing.T) {
	if plan := MakePlan(onDemand(t, "a b c d e f", "a* b c | d* e f", 500, 500)); kinds(plan) != "" {
		t.Errorf("neighbors on different nodes: %s", script(plan))
	}
	c := onDemand(t, "a b c d e f", "a* b c | a* b c | a* b c | a* b c", 500, 500, 500, 500)
	c.Ranges[3].Unmeasured = true
	if plan := MakePlan(c); kinds(plan) != "" {
		t.Errorf("while the layout waits for a size: %s", script(plan))
	}
}

// TestUpgradeMovesNothing: automatic sizes only merge the ranges of a cluster that is at rest.
func TestUpgradeMovesNothing(t *testing.T) {
	c := onDemand(t, "a b c d e f", "a* b c | a* b c | d* e f | a* b c | d* e f | d* e f", 250, 130, 130, 130, 250, 200)
	c.Settings.OnDemand = false
	for i := range c.Ranges {
		c.Ranges[i].SplitAt, c.Ranges[i].Inherited = c.Now, true
	}
	if plan := MakePlan(c); kinds(plan) != "" {
		t.Fatalf("before the upgrade: %s", script(plan))
	}
	c.Settings.OnDemand = true
	plan := MakePlan(c)
	if kinds(plan) != "merge" || len(plan.Moves) > 0 {
		t.Errorf("after the upgrade: %s, and %d moves", script(plan), len(plan.Moves))
	}
}

// TestForecastHalves: a preview accepts a decommission whose data fits only in pieces, and still rejects one that does not fit.
func TestForecastHalves(t *testing.T) {
	for spareMiB, fits := range map[uint64]bool{1800: true, 1000: false} {
		c := onDemand(t, "a b c:leaving d e", "a* b c", 3000)
		c.Nodes[3].FreeBytes, c.Nodes[4].FreeBytes = 10<<30+spareMiB<<20, 10<<30+spareMiB<<20
		after := Outcome(c).Ranges
		if len(after) != 1 || after[0].Desc.ID != 10 {
			t.Fatalf("the forecast has the ranges %v", after)
		}
		_, left := after[0].Desc.On(nodeID("c"))
		if left == fits {
			t.Errorf("with %d MiB to spare on two nodes, the leaving node keeps data: %v", spareMiB, left)
		}
	}
}

// TestRestartMovesNoLargeRange: a node that is away raises the quotas of the others, but that gives none a need for data.
func TestRestartMovesNoLargeRange(t *testing.T) {
	for _, state := range []string{"", ":silent", ":draining"} {
		c := onDemand(t, "a/x b/y c/z d/x e/y f/z g/x h/y i/z"+state, "a* b c | a* b c | d* e f | g* h i", 3000, 2600, 1550, 1550)
		if plan := MakePlan(c); len(plan.Moves) > 0 || strings.Contains(kinds(plan), "split") {
			t.Errorf("with the node i%s: %s", state, script(plan))
		}
	}
}
