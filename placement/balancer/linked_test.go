package balancer

import (
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/placement/balancer/link"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// linkAll links all ranges of a cluster since some time.
func linkAll(c *Cluster, age time.Duration) {
	span := ids.Hull(c.Ranges[0].Desc.Span, c.Ranges[len(c.Ranges)-1].Desc.Span)
	c.Links.Links = link.Links{{Span: span, Since: c.Links.At.Add(-age), Writes: 2, Crossing: 1}}
}

func TestSplitTakesCheapestBoundary(t *testing.T) {
	cheap := append(key(0), 'c')
	for name, test := range map[string]struct {
		nodes   string
		mib     uint64
		offered bool
	}{
		"for size":                       {"a b c", 5000, true},
		"for balance":                    {"a b c d e f", 3000, true},
		"the leader no longer offers it": {"a b c", 5000, false},
	} {
		c := onDemand(t, test.nodes, "a* b c", test.mib)
		r := &c.Ranges[0]
		c.Links.Cheapest = map[ids.RangeID]link.Boundary{r.Desc.ID: {Key: cheap}}
		want := r.SplitKey
		if test.offered {
			r.Cuts = []crossing.Cut{{Key: cheap, Below: 0.35}}
			want = cheap
		}
		if plan := MakePlan(c); len(plan.Steps) != 1 || string(plan.Steps[0].Key) != string(want) {
			t.Errorf("%s: got %v, want a split at %q", name, plan.Steps, want)
		}
	}
}

// TestLinkedRangesGather has two linked ranges on different nodes, of which the second is the smaller one.
func TestLinkedRangesGather(t *testing.T) {
	for name, test := range map[string]struct {
		nodes string
		edit  func(c *Cluster)
		moves bool
	}{
		"all is well":         {"a b c d e f", func(*Cluster) {}, true},
		"a new link":          {"a b c d e f", func(c *Cluster) { linkAll(c, time.Minute) }, false},
		"a new boundary":      {"a b c d e f", func(c *Cluster) { c.Ranges[1].SplitAt = c.Now }, false},
		"a kept boundary":     {"a b c d e f", func(c *Cluster) { c.Ranges[1].Kept = true }, false},
		"a pin":               {"a b c d e f", func(c *Cluster) { c.Ranges[0].Pinned = true }, false},
		"an unknown size":     {"a b c d e f", func(c *Cluster) { c.Ranges[0].Unmeasured = true }, false},
		"many leased keys":    {"a b c d e f", func(c *Cluster) { c.Ranges[0].LeasedBytes = LeasedBytesMax }, false},
		"paused merges":       {"a b c d e f", func(c *Cluster) { c.Settings.Paused = map[string]bool{MergeRanges: true} }, false},
		"a fixed size":        {"a b c d e f", func(c *Cluster) { c.Settings = Settings{SplitBytes: 4 << 30} }, false},
		"a node is down":      {"a b c:silent d e f", func(*Cluster) {}, false},
		"another node drains": {"a b c d e f g:draining", func(*Cluster) {}, true},
	} {
		c := onDemand(t, test.nodes, "a* b c | d* e f", 1200, 1000)
		linkAll(c, 2*time.Hour)
		test.edit(c)
		plan := MakePlan(c)
		move := plan.Moves[c.Ranges[1].Desc.ID]
		if moves := move != nil && move.Scheduler == MergeRanges; moves != test.moves || plan.Moves[c.Ranges[0].Desc.ID] != nil {
			t.Errorf("%s: got %q, want a move for a merge: %v\n%s", name, script(plan), test.moves, refusals(plan))
		}
	}
}

// TestNewLinkDelaysNoInheritedMerge: an imported store is found to be linked before its ranges have merged.
func TestNewLinkDelaysNoInheritedMerge(t *testing.T) {
	for _, inherited := range []bool{true, false} {
		c := onDemand(t, "a b c", "a* b c | a* b c", 200, 200)
		linkAll(c, time.Minute)
		c.Ranges[1].Inherited = inherited
		if plan := MakePlan(c); strings.Contains(kinds(plan), "merge") != inherited {
			t.Errorf("inherited=%v: got %q", inherited, script(plan))
		}
	}
}

// TestGatherCountsItsOwnCopies: under a quota, the copies lower the staging space that the merged range needs.
func TestGatherCountsItsOwnCopies(t *testing.T) {
	for quotaMiB, moves := range map[uint64]bool{7500: false, 9000: true} {
		c := onDemand(t, "a b c d e f", "a* b c | d* e f", 1200, 1000)
		for i := range c.Nodes {
			n := &c.Nodes[i]
			n.DiskBytes = 1 << 40
			n.CapacityBytes = quotaMiB << 20
			n.FreeBytes = n.CapacityBytes - c.Ranges[i/3].Bytes
		}
		linkAll(c, 2*time.Hour)
		if plan := MakePlan(c); (len(plan.Moves) > 0) != moves {
			t.Errorf("with quotas of %d MiB: got %q", quotaMiB, script(plan))
		}
	}
}

// TestRepairKeepsLinkedRangeWhole: of two spare nodes, the one with the staging space gets the range.
func TestRepairKeepsLinkedRangeWhole(t *testing.T) {
	for small, want := range map[int]string{3: "e", 4: "d"} {
		c := onDemand(t, "a b c:gone d e", "a* b c", 2000)
		for i := range c.Nodes {
			c.Nodes[i].CapacityBytes, c.Nodes[i].FreeBytes = 1<<40, 1<<39
		}
		smallDisk(&c.Nodes[small])
		linkAll(c, time.Hour)
		if plan := MakePlan(c); len(plan.Steps) != 1 || plan.Steps[0].Node != nodeID(want) {
			t.Errorf("got %q, want a learner on %s", script(plan), want)
		}
	}
}

// TestSmallLinkedRangesLeaveHotNode: they are not worth a copy for their bytes, and no other scheduler moves them.
func TestSmallLinkedRangesLeaveHotNode(t *testing.T) {
	for _, hot := range []bool{true, false} {
		c := onDemand(t, "a b c d e f", "a* b c | a* b c", 100, 100)
		for i := range c.Ranges {
			c.Ranges[i].Cost = 50_000
			c.Links.Links = append(c.Links.Links, link.Link{Span: c.Ranges[i].Desc.Span, Writes: 2, Crossing: 1})
		}
		if hot {
			c.Nodes[0].UsedCPUs = 2.7
		}
		if plan := MakePlan(c); (len(plan.Moves) == 1) != hot {
			t.Errorf("hot=%v: got %d moves, and %q", hot, len(plan.Moves), script(plan))
		}
	}
}
