package balancer

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// The ranges of nine nodes in three disjoint copysets. The last copyset has a vacant node, i.
const (
	twoCopysets   = "a* b c | a b* c | a b c* | d* e f | d e* f | d e f*"
	threeCopysets = twoCopysets + " | g* h i | g h* i"
	// In a ring, a chain leads from node a to the vacant node i.
	ring = "a* b c | b* c d | c* d e | d* e f | e* f g | f* g h | g* h i | h* i a"
)

// reservedCluster has nine nodes, of which a is reserved, and equally busy ranges. voters are those of the placement group.
func reservedCluster(t *testing.T, voters, ranges string) *Cluster {
	c := parseCluster(t, "a/1 b/1 c/1 d/2 e/2 f/2 g/3 h/3 i/3", ranges)
	c.Settings = Settings{
		LeaderPolicy: LeadersSpread, Automatic: true, Reserved: true, Home: nodeID("a"), SpreadBy: []string{"rack"},
		Paused: map[string]bool{Replicas: true, MergeRanges: true},
	}
	for i := range c.Nodes {
		c.Nodes[i].CPUs, c.Nodes[i].UsedCPUs = 1, 0.1
	}
	c.Nodes[0].UsedCPUs += 0.3
	for i := range c.Ranges {
		r := &c.Ranges[i]
		r.Reads, r.Cost = 20_000, 20_000
		leader := &c.Nodes[r.Leader-nodeID("a")]
		leader.UsedCPUs = min(leader.UsedCPUs+0.6, 1)
	}
	group := parseRanges(voters)[0]
	group.Desc.ID, group.Desc.Span, group.Bytes = ids.PlacementRange, ids.Span{}, 0
	c.Ranges = slices.Insert(c.Ranges, 0, group)
	return c
}

func TestReservedNode(t *testing.T) {
	const near, far = "a* b c d i", "a* b c d e"
	same := func(*Cluster) {}
	for _, tc := range []struct {
		name, voters, ranges string
		change               func(c *Cluster)
		want                 string
	}{
		{"one transfer", far, "a* b i | b* c d | c* d e | d* e f | e* f g | f* g h | g* h i | h* i a", same, "10 lead i"},
		{"a chain", far, ring, same, "16 lead i; 14 lead g; 12 lead e; 10 lead c"},
		{"not reserved", far, ring, func(c *Cluster) { c.Settings.Reserved = false }, ""},
		{"a fixed policy", far, ring, func(c *Cluster) { c.Settings.Automatic = false }, ""},
		{"a range for every node", near, threeCopysets + " | g h i*", same, ""},
		{"already free", far, "a b* c | a b c* | d* e f | d e* f | d e f* | g* h i | g h* i | g h i*", same, ""},
		{"another node leads too much", far, "a b* c | a b* c | a b c* | d* e f | d e* f | d e f* | g* h i | g h* i | g h i*", same, "10 lead a"},
		{"a drain avoids it", far, "a b* c | d* e f", func(c *Cluster) { c.Nodes[1].State = Draining }, "10 lead c"},
		{"a drain needs it", far, "a b* c? | d* e f", func(c *Cluster) { c.Nodes[1].State = Draining }, "10 lead a"},

		{"a vacant voter", near, threeCopysets, same, "1 lead i"},
		{"a voter to vacate", "a* b c d g", threeCopysets, same, "16 lead i"},
		{"a rule ties the leader", near, ring, func(c *Cluster) {
			c.Nodes[0].Labels["fast"] = "yes"
			c.Settings.Rules = rule.NewSet(&rule.Rule{Leaders: []string{"fast=yes"}})
			c.Ranges[len(c.Ranges)-1].CaughtUp = []ids.NodeID{nodeID("h"), nodeID("i")}
		}, "1 lead i"},
		{"not saturated", near, threeCopysets, func(c *Cluster) { c.Nodes[0].UsedCPUs = 0.6 }, ""},
		{"a new leader", near, threeCopysets, func(c *Cluster) { c.Ranges[2].LeaderSince = c.Now }, ""},
		{"a new planner", near, threeCopysets, func(c *Cluster) { c.HotSince = map[ids.NodeID]time.Duration{} }, ""},
		{"a lagging voter", near, twoCopysets + " | g* h i? | g h* i", same, ""},
		{"another lagging node", near, twoCopysets + " | g* h? i | g h* i", same, "1 lead i"},
		{"a dominant range", near, "a* b c", same, ""},
		{"a pinned dominant range", near, "a* b c", func(c *Cluster) { c.Ranges[1].Pinned = true }, ""},
		{"a pinned range", near, threeCopysets, func(c *Cluster) { c.Ranges[1].Pinned = true }, "1 lead i"},
		{"a small voter", near, threeCopysets, func(c *Cluster) { c.Nodes[8].CPUs = 0.5 }, ""},
		{"a voter with other work", near, threeCopysets, func(c *Cluster) { c.Nodes[8].UsedCPUs, c.Nodes[7].UsedCPUs = 0.95, 0.6 }, ""},
		{"every node uses all it has", near, threeCopysets, func(c *Cluster) { c.Nodes[8].UsedCPUs = 0.95 }, "1 lead i"},
		{"an unreachable node", near, threeCopysets, func(c *Cluster) { c.Nodes[5].Live = false }, ""},
		{"a preferred zone", near, threeCopysets, func(c *Cluster) { c.Settings.PreferredZone, c.Settings.Overflow = "1", true }, ""},
	} {
		c := reservedCluster(t, tc.voters, tc.ranges)
		tc.change(c)
		if plan := MakePlan(c); script(plan) != tc.want {
			t.Errorf("%s: planned %q, expected %q\n%s", tc.name, script(plan), tc.want, refusals(plan))
		}
	}
}

// A node that restarts has lost its leaders. It must not attract the sequencer each time.
func TestFlappingNodeGetsNoSequencer(t *testing.T) {
	c := reservedCluster(t, "a* b c d i", threeCopysets)
	c.HotSince = map[ids.NodeID]time.Duration{}
	c.Settings.Paused[Hot] = true
	var p Planner
	handsOverWithin := func(d time.Duration, live bool) bool {
		c.Nodes[8].Live = live
		for end := c.Now + d; c.Now < end; c.Now += time.Second {
			if script(p.Plan(c)) == "1 lead i" {
				return true
			}
		}
		return false
	}
	for range 4 {
		if handsOverWithin(10*time.Second, false) || handsOverWithin(20*time.Second, true) {
			t.Fatal("the sequencer moves to a node that has just returned")
		}
	}
	if !handsOverWithin(time.Minute, true) {
		t.Error("the sequencer does not move to a node that has stayed up")
	}
}

func TestVacantNodeBecomesVoter(t *testing.T) {
	c := reservedCluster(t, "a* b c d e", threeCopysets)
	c.Moves = MakePlan(c).Moves
	move := c.Moves[ids.PlacementRange]
	if move == nil || !slices.Contains(move.To, nodeID("a")) {
		t.Fatalf("the placement group moves to %v, which must include its leader", move)
	}
	if got := script(MakePlan(c)); got != "1 add i" {
		t.Errorf("planned %q", got)
	}
}

// The reserved node is the coolest and has the fewest leaders, but gets none of the busy ones.
func TestReservedNodeStaysFree(t *testing.T) {
	var ranges []string
	for leader := range strings.FieldsSeq("b c d e f g h i") {
		other := map[bool]string{true: "c", false: "b"}[leader == "b"]
		ranges = append(ranges, slices.Repeat([]string{"a " + leader + "* " + other}, 4)...)
	}
	for _, used := range []float64{0.3, 0.6, 0.9} {
		c := reservedCluster(t, "a* b c d e", strings.Join(ranges, " | "))
		for i := range c.Nodes {
			c.Nodes[i].UsedCPUs = used
		}
		c.Nodes[0].UsedCPUs = 0.1
		plan := MakePlan(c)
		if len(plan.Steps)+len(plan.Moves)+len(plan.HotSince) > 0 {
			t.Errorf("at %v: planned %q, with the moves %v and the hot nodes %v", used, script(plan), plan.Moves, plan.HotSince)
		}
		if !strings.Contains(refusals(plan), "node a: it is reserved for the sequencer") {
			t.Errorf("at %v: the plan does not give the reason:\n%s", used, refusals(plan))
		}
		c.Settings.Reserved = false
		if !strings.Contains(script(MakePlan(c)), "lead a") {
			t.Errorf("at %v: the node gets no leader without a reservation either", used)
		}
	}
}

// scaleCPUs changes the size of nodes, but not their utilization.
func scaleCPUs(nodes []Node, factor float64) {
	for i := range nodes {
		nodes[i].CPUs *= factor
		nodes[i].UsedCPUs *= factor
	}
}

// A node with half of the cluster's CPUs must help the others when they are saturated.
func TestLargeNodeIsNotReserved(t *testing.T) {
	for cpus, helps := range map[float64]bool{1: false, 8: true} {
		c := reservedCluster(t, "a* b c d e", "a b* c | a b c* | d* e f | d e* f | d e f* | g* h i | g h* i | g h i*")
		c.Settings.Paused[Hot] = true
		c.Nodes[0].CPUs = cpus
		for i := range c.Nodes[1:] {
			c.Nodes[1+i].UsedCPUs = 1
		}
		if got := script(MakePlan(c)); strings.Contains(got, "lead a") != helps {
			t.Errorf("with %v CPUs on the sequencer's node: planned %q", cpus, got)
		}
	}
}

func TestPiecesSpareTheSequencer(t *testing.T) {
	for _, tc := range []struct {
		name   string
		nodes  int
		change func(c *Cluster)
		pieces int
	}{
		{"nine nodes", 9, func(*Cluster) {}, 8},
		{"eight nodes", 8, func(*Cluster) {}, 7},
		{"seven nodes", 7, func(*Cluster) {}, 7},
		{"a fixed policy", 9, func(c *Cluster) { c.Settings.Automatic = false }, 9},
		{"small peers", 9, func(c *Cluster) { scaleCPUs(c.Nodes[1:], 0.25) }, 9},
		{"slightly smaller peers", 9, func(c *Cluster) { scaleCPUs(c.Nodes[1:], 0.9) }, 8},
		{"few large peers", 7, func(c *Cluster) { scaleCPUs(c.Nodes[1:], 4) }, 7},
		{"a saturated disk", 9, func(c *Cluster) { c.Nodes[0].DiskBusy = 1 }, 9},
		{"a rule", 9, func(c *Cluster) { c.Settings.Rules = rule.NewSet(&rule.Rule{Forbid: []string{"zone=3"}}) }, 6},
	} {
		c := reservedCluster(t, "a* b c d e", "a* b c")
		c.Nodes, c.Settings.Reserved = c.Nodes[:tc.nodes], false
		tc.change(c)
		if pieces := MakePlan(c).Divide[10]; pieces != tc.pieces {
			t.Errorf("%s: %d pieces, expected %d", tc.name, pieces, tc.pieces)
		}
	}
}

func TestChooserReserves(t *testing.T) {
	for _, tc := range []struct {
		name            string
		nodes, replicas int
		home, others    float64
		lasts           time.Duration
		want            bool
	}{
		{"saturated", 9, 3, 1, 0.5, time.Minute, true},
		{"all others are saturated", 9, 3, 0.5, 1, time.Minute, true},
		{"a burst", 9, 3, 1, 0.5, 30 * time.Second, false},
		{"busy", 9, 3, 0.6, 0.6, time.Hour, false},
		{"three nodes", 3, 1, 1, 1, time.Hour, false},
		{"seven nodes", 7, 3, 1, 1, time.Hour, false},
		{"every node has every range", 9, 9, 1, 1, time.Hour, false},
	} {
		c := reservedCluster(t, "a* b c", "a* b c")
		c.Nodes, c.Settings.Replicas, c.Settings.Reserved = c.Nodes[:tc.nodes], tc.replicas, false
		var h Chooser
		for end := c.Now + tc.lasts; c.Now < end+time.Minute; c.Now += time.Second {
			load := float64(b2i(c.Now < end))
			for i := range c.Nodes {
				c.Nodes[i].UsedCPUs = load * tc.others
			}
			c.Nodes[0].UsedCPUs = load * tc.home
			h.Choose(c)
			c.Settings.Reserved = h.Reserves(c)
		}
		if c.Settings.Reserved != tc.want {
			t.Errorf("%s: a minute after the load, reserved is %v", tc.name, c.Settings.Reserved)
		}
	}
}
