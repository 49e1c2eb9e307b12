package balancer

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// disks is a farm whose nodes report their free space. other is what other programs use.
type disks struct {
	*farm
	other map[int]uint64
	// neverShort makes it an error that a node is short of space.
	neverShort bool
}

const diskBytes = 16 << 30

func newDisks(t *testing.T, seed uint64, zones string, ranges int) *disks {
	d := &disks{farm: newFarm(t, seed, zones, ranges, 3), other: map[int]uint64{}}
	for i := range d.Ranges {
		d.Ranges[i].Bytes = uint64(d.IntN(256 << 20))
	}
	d.rest()
	return d
}

func (d *disks) report() {
	used := map[ids.NodeID]uint64{}
	for i := range d.Ranges {
		for _, rep := range d.Ranges[i].Desc.Replicas {
			used[rep.Node] += d.Ranges[i].Bytes
		}
	}
	for i := range d.Nodes {
		n := &d.Nodes[i]
		n.CapacityBytes, n.FreeBytes = diskBytes, diskBytes-min(used[n.ID]+d.other[i], diskBytes)
		n.Full = n.FreeBytes < diskBytes/20 || n.Full && n.FreeBytes < diskBytes/10
		if d.neverShort && n.FreeBytes < diskBytes*3/40 {
			d.Fatalf("node %d has only %d MiB free", i, n.FreeBytes>>20)
		}
	}
}

// rest plans until nothing is left to do, even after the cooldowns.
func (d *disks) rest() {
	d.Helper()
	for rounds, calm := 0, 0; calm < 2; rounds++ {
		if d.report(); rounds > 500 {
			d.Fatalf("still moving after %d copies: %s", d.copies, refusals(MakePlan(&d.Cluster)))
		}
		plan := d.planner.Plan(&d.Cluster)
		d.Moves = plan.Moves
		d.execute(plan.Steps)
		if calm++; len(plan.Steps)+len(plan.Moves) > 0 {
			calm = 0
		} else {
			d.Now += 10 * d.Settings.Effective().MoveAgainAfter
		}
	}
}

// fillAndFree lets other programs fill a node's disk, first nearly and then completely, and checks what the node sheds.
// Then it frees that space again.
func (d *disks) fillAndFree(n int) {
	d.other[n] = d.Nodes[n].FreeBytes - uint64(d.IntN(diskBytes*7/100))
	d.rest()
	if free := float64(d.Nodes[n].FreeBytes) / diskBytes; free < 0.075 || free > 0.15 {
		d.Errorf("%.1f%% of the disk is free", 100*free)
	}
	d.other[n] = diskBytes
	if d.rest(); d.counts()[n] > 0 {
		d.Errorf("%d replicas remain on a full disk", d.counts()[n])
	}
	delete(d.other, n)
	d.rest()
}

// TestShortNodeSheds: a node sheds about as much as it must, gets it back when it has space again, and the cluster
// comes to rest each time.
//
//longtest:long
//longtest:search
func TestShortNodeSheds(t *testing.T) {
	for seed := range longtest.Seeds(randomRuns()) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			pattern, nodes := []string{"-", "abc"}[seed%2], 6+seed%15
			d := newDisks(t, uint64(seed), zonesOf(pattern, nodes), 12*nodes)
			n := d.IntN(nodes)
			d.fillAndFree(n)
			d.expectBalance(pattern != "-")
		})
	}
}

func TestLeaseRangeLeavesFirst(t *testing.T) {
	c := parseCluster(t, "a b c d e", "a b* c | a b* c | a b* c | c* d e | b d* e")
	c.Ranges[0].Desc.Span, c.Ranges[0].Bytes = ids.SystemSpan, 0
	c.Ranges[2].Bytes = 4 << 30
	c.Nodes[0].FreeBytes = 7 << 30
	c.Settings = Settings{MovesPerNode: 1, SplitBytes: 8 << 30, Paused: map[string]bool{Replicas: true, Leaders: true, MergeRanges: true}}
	plan := MakePlan(c)
	if got := script(plan); !strings.HasPrefix(got, "10 add") || len(plan.Steps) > 1 || plan.Moves[11] != nil || plan.Moves[12] == nil {
		t.Errorf("steps %q, moves %v: want the lease range now, and then only the largest range", got, plan.Moves)
	}
}

// TestLastResortShedding: without a spare node in its zone or rule, a node still sheds what it must, and no more. The
// replicas return when it has space again, and the cluster comes to rest each time.
//
//longtest:long
//longtest:search
func TestLastResortShedding(t *testing.T) {
	for seed := range longtest.Seeds(randomRuns()) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { shedAsLastResort(t, seed) })
	}
}

// TestCopyThatClosesItsNodeIsKept: with these seeds, the only node of a zone is nearly full as soon as the replicas
// that return to it have been copied. The planner must promote them, and not remove them and copy them again.
func TestCopyThatClosesItsNodeIsKept(t *testing.T) {
	for _, seed := range []int{172, 396, 489} {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { shedAsLastResort(t, seed) })
	}
}

func shedAsLastResort(t *testing.T, seed int) {
	zones := []string{"aabbc", "aaabbbc", "aabbcc", "aaabbbccc"}[seed%4]
	d, n := newDisks(t, uint64(seed), zones, 40), len(zones)-1
	if seed%4 >= 2 { // the rule allows one node of each zone
		for i := len(zones)/3 - 1; i < len(zones); i += len(zones) / 3 {
			d.Nodes[i].Labels["role"] = "events"
		}
		d.Settings.Rules = rule.NewSet(&rule.Rule{Require: []string{"role=events"}, Fallback: true})
		d.rest()
	}
	all := d.counts()[n]
	if seed%3 == 2 { // it must come to rest even if it is full before it is short of space
		d.Settings.FreeMin, d.other[n] = 0.02, d.Nodes[n].FreeBytes-diskBytes/25
		d.rest()
		d.Settings.FreeMin = 0
		delete(d.other, n)
		d.rest()
	}
	d.fillAndFree(n)
	if d.counts()[n] != all {
		t.Errorf("the node has %d replicas, want its %d back", d.counts()[n], all)
	}
}

// TestSheddingPrefersHarmlessMoves: the smaller range leaves, because the larger one would lose a zone.
func TestSheddingPrefersHarmlessMoves(t *testing.T) {
	c := parseCluster(t, "a/1 b/2 c/3 d/2", "a b* c | a b* d")
	c.Ranges[0].Bytes, c.Ranges[1].Bytes = 5<<30, 4<<30
	c.Nodes[0].FreeBytes = 7 << 30
	c.Settings = Settings{SplitBytes: 8 << 30, Paused: map[string]bool{Replicas: true, Leaders: true, Spread: true, MergeRanges: true}}
	if got := script(MakePlan(c)); got != "11 add c" {
		t.Errorf("steps %q, want only the second range to move", got)
	}
}

// TestReplicaReturnsOnlyIfItFits: a node that has just shed a replica does not get it back only to shed it again.
func TestReplicaReturnsOnlyIfItFits(t *testing.T) {
	c := parseCluster(t, "a/1 b/2 c/3 d/2", "b* c d")
	c.Ranges[0].Bytes = 4 << 30
	c.Settings = Settings{SplitBytes: 8 << 30, Paused: map[string]bool{Replicas: true, Leaders: true}}
	for free, want := range map[uint64]string{11 << 30: "", 12 << 30: "10 add a"} {
		if c.Nodes[0].FreeBytes = free; script(MakePlan(c)) != want {
			t.Errorf("with %d GiB free: steps %q, want %q", free>>30, script(MakePlan(c)), want)
		}
	}
}

// TestReturningReplicasFitTogether: a small replica fits by itself, but not after a larger one that is on its way.
func TestReturningReplicasFitTogether(t *testing.T) {
	c := parseCluster(t, "a/1 b/2 c/3 d/2", "b* c d | b c* d")
	c.Ranges[0].Bytes, c.Ranges[1].Bytes = 4<<30, 1<<30
	c.Nodes[0].FreeBytes = 12 << 30
	c.Settings = Settings{SplitBytes: 8 << 30, Paused: map[string]bool{Replicas: true, Leaders: true, MergeRanges: true}}
	plan := MakePlan(c)
	if got := script(plan); got != "10 add a" {
		t.Fatalf("steps %q, want only the first range to move", got)
	}
	c.Ranges[0].Doing = &plan.Steps[0]
	if got := script(MakePlan(c)); got != "" {
		t.Errorf("while the learner is being added: steps %q, want none", got)
	}
	c.Ranges[0].Doing = nil
	c.Ranges[0].applyStep(plan.Steps[0])
	c.Ranges[0].CaughtUp = slices.DeleteFunc(c.Ranges[0].CaughtUp, func(n ids.NodeID) bool { return n == c.Nodes[0].ID })
	if got := script(MakePlan(c)); got != "" {
		t.Errorf("while the learner catches up: steps %q, want none", got)
	}
}

// TestUnmeasuredCopyReservesSpace: a replica in flight may be far larger than its range reports.
func TestUnmeasuredCopyReservesSpace(t *testing.T) {
	c := parseCluster(t, "a/1 b/2 c/3 d/2", "b* c d | b c* d")
	c.Ranges[0].Bytes, c.Ranges[1].Bytes = 0, 1<<30
	c.Nodes[0].FreeBytes = 12 << 30
	c.Settings = Settings{SplitBytes: 8 << 30, Paused: map[string]bool{Replicas: true, Leaders: true, MergeRanges: true}}
	c.Ranges[0].Doing = &Step{Kind: AddLearner, Node: c.Nodes[0].ID}
	for unmeasured, want := range map[bool]string{false: "11 add a", true: ""} {
		if c.Ranges[0].Unmeasured = unmeasured; script(MakePlan(c)) != want {
			t.Errorf("unmeasured %v: steps %q, want %q", unmeasured, script(MakePlan(c)), want)
		}
	}
}

// TestShedAvoidsStalledCopies: a move off a full disk does not wait for space that a stalled learner has reserved.
func TestShedAvoidsStalledCopies(t *testing.T) {
	c := parseCluster(t, "a b c d e", "a b* c | b c* e | b c e* | b* c e | b c* e")
	c.Ranges[0].Bytes, c.Ranges[1].Bytes, c.Ranges[2].Bytes = 3<<30, 4<<30, 7<<30
	c.Nodes[0].FreeBytes, c.Nodes[3].FreeBytes = 7<<30, 12<<30
	c.Settings = Settings{SplitBytes: 8 << 30, Paused: map[string]bool{Replicas: true, Leaders: true, MergeRanges: true}}
	stalled := &c.Ranges[1]
	stalled.applyStep(Step{Kind: AddLearner, Range: stalled.Desc.ID, Generation: stalled.Desc.Generation, Node: c.Nodes[3].ID})
	stalled.Leader, stalled.CaughtUp, stalled.ChangedAt = 0, nil, c.Now
	c.Now += time.Hour
	if got := script(MakePlan(c)); got != "10 add e" {
		t.Errorf("steps %q, want the range to move to e", got)
	}
}

// TestUnmeasuredRangesStay: sizes that may be far too low cause neither merges nor moves.
func TestUnmeasuredRangesStay(t *testing.T) {
	f := newFarm(t, 1, zonesOf("-", 6), 600, 3)
	delete(f.Settings.Paused, MergeRanges)
	for _, unmeasured := range []bool{true, false} {
		for i := range f.Ranges {
			r := &f.Ranges[i]
			if r.Bytes = 200 << 20; i%6 < 2 {
				r.Bytes, r.Unmeasured = 1<<20, unmeasured
			}
		}
		if plan := MakePlan(&f.Cluster); unmeasured != (len(plan.Steps)+len(plan.Moves) == 0) {
			t.Errorf("unmeasured %v: %d steps and %d moves", unmeasured, len(plan.Steps), len(plan.Moves))
		}
	}
}

// TestShedSkipsNodesWithoutRoom: the node with the fewest replicas may be the one whose disk holds other files.
func TestShedSkipsNodesWithoutRoom(t *testing.T) {
	c := parseCluster(t, "a b c d e", "a b* c | b* c e")
	c.Ranges[0].Bytes, c.Ranges[1].Bytes = 4<<30, 4<<30
	c.Nodes[0].FreeBytes, c.Nodes[3].FreeBytes = 7<<30, 11<<30
	c.Settings = Settings{SplitBytes: 8 << 30, Paused: map[string]bool{Replicas: true, Leaders: true, MergeRanges: true}}
	if got := script(MakePlan(c)); got != "10 add e" {
		t.Errorf("steps %q, want the range to move to e", got)
	}
}

// TestSheddingNeedsSpaceAndObeysRules: the two emptiest nodes are forbidden or too small, so the third gets the range.
func TestSheddingNeedsSpaceAndObeysRules(t *testing.T) {
	c := parseCluster(t, "a b c d e f", "a b* c | b c f*")
	c.Ranges[0].Bytes = 4 << 30
	c.Nodes[0].FreeBytes, c.Nodes[4].FreeBytes = 7<<30, 11<<30
	c.Nodes[3].Labels = map[string]string{"role": "events"}
	c.Settings = Settings{SplitBytes: 8 << 30, Paused: map[string]bool{Replicas: true, Leaders: true}}
	c.Settings.Rules = rule.NewSet(&rule.Rule{Forbid: []string{"role=events"}})
	if got := script(MakePlan(c)); got != "10 add f" {
		t.Errorf("got %q, want a copy to f", got)
	}
}

// TestExplainFullNode: a full node is called full and is compared with its peers, and its ranges say why they stay.
func TestExplainFullNode(t *testing.T) {
	c := parseCluster(t, "a/1 b/1 c/1 d/2 e/2", "a b* c | a b* c")
	c.Nodes[3].FreeBytes, c.Nodes[4].FreeBytes = 9<<30, 9<<30
	c.Settings.Rules = rule.NewSet(&rule.Rule{Require: []string{"zone=1"}})
	c.Nodes[0].Full, c.Nodes[0].Unfit = true, "is short of disk space"
	all := strings.Join(append(ExplainNode(c, nodeID("a")), Explain(c, 10)...), "\n")
	for _, want := range []string{
		"a (zone 1) is full: 2 replicas", "its disk is full", "rules allow (3)", "replicas: 100%",
		"the node is full, and holds 100%", "the replica stays on a, which is full, because no other node that its rule allows can take",
	} {
		if !strings.Contains(all, want) {
			t.Errorf("no %q in\n%s", want, all)
		}
	}
}
