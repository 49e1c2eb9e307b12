package balancer

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/placement/balancer/link"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// smallDisk gives node n a staging space of 512 MiB.
func smallDisk(n *Node) {
	n.CapacityBytes = 10 << 30
	n.FreeBytes = 9 << 30
}

// TestRangeFitsItsNodesAgain has one range of 600 MiB.
func TestRangeFitsItsNodesAgain(t *testing.T) {
	learner := func(c *Cluster) {
		smallDisk(&c.Nodes[3])
		c.Nodes[3].Labels = map[string]string{ids.LearnerLabel: "true"}
	}
	for name, test := range map[string]struct {
		nodes  string
		edit   func(c *Cluster)
		splits bool
	}{
		"large disks":    {"a b c", func(*Cluster) {}, false},
		"a small disk":   {"a b c", func(c *Cluster) { smallDisk(&c.Nodes[2]) }, true},
		"mostly history": {"a b c", func(c *Cluster) { smallDisk(&c.Nodes[2]); c.Ranges[0].History = 500 << 20 }, true},
		"compressed":     {"a b c", func(c *Cluster) { smallDisk(&c.Nodes[2]); c.Ranges[0].StoredBytes = 500 << 20 }, false},
		"unmeasured":     {"a b c", func(c *Cluster) { smallDisk(&c.Nodes[2]); c.Ranges[0].Unmeasured = true }, false},
		"splitBytes":     {"a b c", func(c *Cluster) { smallDisk(&c.Nodes[2]); c.Settings = Settings{SplitBytes: 1 << 30} }, false},
		"a learner":      {"a b c d", learner, true},
		"another node":   {"a b c d:draining", func(c *Cluster) { smallDisk(&c.Nodes[3]) }, false},
		"a quota with space": {"a b c", func(c *Cluster) {
			c.Nodes[2].DiskBytes, c.Nodes[2].CapacityBytes, c.Nodes[2].FreeBytes = 100<<30, 2<<30, 1<<30
		}, false},
		"a quota without": {"a b c", func(c *Cluster) {
			c.Nodes[2].DiskBytes, c.Nodes[2].CapacityBytes, c.Nodes[2].FreeBytes = 100<<30, 2<<30, 500<<20
		}, true},
		"down, and only recorded": {"a b c:silent", func(c *Cluster) {
			c.Nodes[2].CapacityBytes, c.Nodes[2].FreeBytes, c.Nodes[2].StagingBytes = 0, 0, 512<<20
		}, true},
	} {
		c := onDemand(t, test.nodes, "a* b c", 600)
		test.edit(c)
		if plan := MakePlan(c); strings.Contains(kinds(plan), "split") != test.splits {
			t.Errorf("%s: got %q, want a split: %v\n%s", name, script(plan), test.splits, refusals(plan))
		}
	}
}

// TestLinkedRangeFitsItsNodesAgain has one linked range of 12 GiB.
func TestLinkedRangeFitsItsNodesAgain(t *testing.T) {
	const gib = 1 << 30
	for name, test := range map[string]struct {
		third  Node
		stored uint64
		splits bool
	}{
		"a large disk":              {Node{CapacityBytes: 1000 * gib, FreeBytes: 900 * gib}, 12 * gib, false},
		"9 GiB of staging space":    {Node{CapacityBytes: 100 * gib, FreeBytes: 80 * gib}, 12 * gib, true},
		"that, and compression":     {Node{CapacityBytes: 100 * gib, FreeBytes: 80 * gib}, 6 * gib, false},
		"a large disk, nearly full": {Node{CapacityBytes: 1000 * gib, FreeBytes: 11 * gib}, 12 * gib, true},
		"only a large record":       {Node{StagingBytes: 99 * gib}, 12 * gib, false},
		"only a small record":       {Node{StagingBytes: 9 * gib}, 12 * gib, true},
		"an unknown disk":           {Node{}, 12 * gib, true},
	} {
		c := onDemand(t, "a b c", "a* b c", 12<<10)
		for i := range c.Nodes {
			c.Nodes[i].CapacityBytes, c.Nodes[i].FreeBytes = 1000*gib, 900*gib
		}
		third := &c.Nodes[2]
		third.CapacityBytes, third.FreeBytes, third.StagingBytes = test.third.CapacityBytes, test.third.FreeBytes, test.third.StagingBytes
		c.Ranges[0].StoredBytes = test.stored
		c.Links.Links = link.Links{{Span: c.Ranges[0].Desc.Span, Writes: 2, Crossing: 1}}
		if plan := MakePlan(c); strings.Contains(kinds(plan), "split") != test.splits {
			t.Errorf("%s: got %q, want a split: %v\n%s", name, script(plan), test.splits, refusals(plan))
		}
	}
}

// TestMergeSurvivesHistory: history or garbage can double any range that was merged, and it is not split again.
func TestMergeSurvivesHistory(t *testing.T) {
	merges := 0
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 0))
		disk := uint64(256<<20) << rng.IntN(8)
		cluster := func(ranges string, mib ...uint64) *Cluster {
			c := onDemand(t, "a b c", ranges, mib...)
			c.Nodes[2].CapacityBytes, c.Nodes[2].FreeBytes = disk, disk/2
			return c
		}
		most := disk >> 20 / 16
		left, right := 1+rng.Uint64N(most), 1+rng.Uint64N(most)
		if kinds(MakePlan(cluster("a* b c | a* b c", left, right))) != "merge" {
			continue
		}
		merges++
		c := cluster("a* b c", 2*(left+right))
		c.Ranges[0].History = (left + right) << 20
		c.Ranges[0].SplitKey = append(key(0), 'm')
		if plan := MakePlan(c); kinds(plan) != "" {
			t.Errorf("seed %d: %d and %d MiB merge on a disk of %d MiB, and then: %s", seed, left, right, disk>>20, script(plan))
		}
	}
	if merges < 10 {
		t.Errorf("only %d pairs have merged", merges)
	}
}

// TestCopyNeedsItsStoredSize: a learner with 1 GiB of quota gets 3,000 MiB that compress to a tenth.
func TestCopyNeedsItsStoredSize(t *testing.T) {
	for stored, want := range map[uint64]string{300 << 20: "add-learner", 0: "split"} {
		c := onDemand(t, "a b c d", "a* b c", 3000)
		c.Ranges[0].StoredBytes = stored
		d := &c.Nodes[3]
		d.Labels = map[string]string{ids.LearnerLabel: "true"}
		d.DiskBytes, d.CapacityBytes, d.FreeBytes = 100<<30, 1<<30, 1<<30
		if plan := MakePlan(c); kinds(plan) != want {
			t.Errorf("stored as %d bytes: got %q, want %q\n%s", stored, script(plan), want, refusals(plan))
		}
	}
}

// TestCopyNeedsItsCostOfDeletion: the data of a range fits on a learner, but its tombstones may not. They take disk
// space, and no quota.
func TestCopyNeedsItsCostOfDeletion(t *testing.T) {
	for name, tc := range map[string]struct {
		deletion, disk uint64
		fits           bool
	}{
		"a small cost":            {100 << 20, 1 << 30, true},
		"a large cost":            {600 << 20, 1 << 30, false},
		"a quota on a large disk": {600 << 20, 100 << 30, true},
	} {
		c := onDemand(t, "a b c d", "a* b c", 3000)
		c.Ranges[0].StoredBytes, c.Ranges[0].DeletionBytes = 500<<20, tc.deletion
		c.Settings.OnDemand, c.Settings.SplitBytes = false, 64<<30 // or the staging space would split it
		d := &c.Nodes[3]
		d.Labels = map[string]string{ids.LearnerLabel: "true"}
		d.DiskBytes, d.CapacityBytes, d.FreeBytes = tc.disk, 1<<30, 1<<30
		if plan := MakePlan(c); (kinds(plan) == "add-learner") != tc.fits {
			t.Errorf("%s: got %q\n%s", name, script(plan), refusals(plan))
		}
	}
}

// TestPinnedRangeIsHalvedForRepair: the range fits on no node. Its repair must not wait for the end of the pin.
func TestPinnedRangeIsHalvedForRepair(t *testing.T) {
	c := onDemand(t, "a b c:lost d", "a* b c", 3000)
	c.Ranges[0].Pinned = true
	c.Nodes[3].FreeBytes = 10<<30 + 300<<20
	if plan := MakePlan(c); kinds(plan) != "split" {
		t.Errorf("got %q\n%s", script(plan), refusals(plan))
	}
}
