package balancer

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// TestUnitFor: the unit is the largest one whose padding is within the allowance.
func TestUnitFor(t *testing.T) {
	const limit = 1000
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		sizes := make([]float64, rng.IntN(50))
		for i := range sizes {
			sizes[i] = limit * rng.Float64() * float64(rng.IntN(2))
		}
		allowed := 1 + 5*limit*rng.Float64()
		unit, padding := unitFor(slices.Clone(sizes), limit, allowed), 0.0
		for _, size := range sizes {
			padding += max(unit-size, 0)
		}
		if unit > limit || padding > allowed+1e-6 || unit < limit && padding < allowed-1e-6 {
			t.Errorf("seed %d: the unit %.1f needs a padding of %.1f, and %.1f is allowed", seed, unit, padding, allowed)
		}
	}
}

// withEmptyRanges returns six nodes, of which three hold a range of some MiB and 41 empty ones.
func withEmptyRanges(t *testing.T, mib uint64) *Cluster {
	sizes := make([]uint64, 42)
	sizes[41] = mib
	c := onDemand(t, "a b c d e f", strings.Repeat("a* b c |", 41)+"a* b c", sizes...)
	for i := range c.Ranges {
		c.Ranges[i].Kept = true
	}
	return c
}

func TestEmptyRangesAreNoShare(t *testing.T) {
	c := withEmptyRanges(t, 620)
	if plan := MakePlan(c); kinds(plan) != "split" || len(plan.Moves) > 0 {
		t.Errorf("beside data: planned %q and %d moves, want only a split", script(plan), len(plan.Moves))
	}
	if lines := strings.Join(ExplainNode(c, nodeID("a")), "\n"); !strings.Contains(lines, "bytes: 200% of its fair share") {
		t.Errorf("a node with all the data:\n%s", lines)
	}
	if plan := MakePlan(withEmptyRanges(t, 1)); len(plan.Moves) != 21 {
		t.Errorf("without data: %d of 42 ranges move, want half", len(plan.Moves))
	}
	for i := range c.Ranges {
		c.Ranges[i].Scattered = true
	}
	if plan := MakePlan(c); len(plan.Moves) == 0 {
		t.Errorf("an operator's scatter moves nothing: %s", script(plan))
	}
}

// TestMarginFollowsFreeSpace: the nodes a to c hold 30% more than their share.
func TestMarginFollowsFreeSpace(t *testing.T) {
	for name, test := range map[string]struct {
		nodes   string
		diskGiB uint64
		changes bool
	}{
		"large disks":              {"a b c d e f", 100, false},
		"small disks":              {"a b c d e f", 8, true},
		"small disks, a node away": {"a b c d e f:silent", 8, false},
	} {
		c := onDemand(t, test.nodes, "a* b c | a* b c | d* e f | d* e f", 3250, 3250, 1750, 1750)
		for i := range c.Nodes {
			n := &c.Nodes[i]
			n.DiskBytes, n.CapacityBytes = 100<<30, test.diskGiB<<30
			n.FreeBytes = n.CapacityBytes - []uint64{6500 << 20, 3500 << 20}[i/3]
		}
		for i := range c.Ranges {
			c.Ranges[i].StoredBytes = 1 << 30 // within the staging space, which would split them in any case
		}
		plan := MakePlan(c)
		forSpace := func(s Step) bool { return strings.Contains(s.Reason, "running out of space") }
		if changes := len(plan.Moves) > 0 || slices.ContainsFunc(plan.Steps, forSpace); changes != test.changes {
			t.Errorf("%s: planned %q and %d moves", name, script(plan), len(plan.Moves))
		}
	}
}

// TestDecommissionPrefersNodesWithRoom: c could take both replicas of d without a new pair of nodes, but has room for only one.
func TestDecommissionPrefersNodesWithRoom(t *testing.T) {
	const ranges = "d e* f | d e* f | c* e f | a* b c | a* b c | a* b g | a* b g | a* b g"
	plan := MakePlan(onDemand(t, "a b c d:leaving e f g", ranges, slices.Repeat([]uint64{512}, 8)...))
	var targets []string
	for _, move := range plan.Moves {
		names := ""
		for _, id := range move.To {
			names += nodeName(id)
		}
		targets = append(targets, names)
	}
	slices.Sort(targets)
	if want := []string{"cef", "efg"}; !slices.Equal(targets, want) {
		t.Errorf("ranges move to %v, want %v", targets, want)
	}
}
