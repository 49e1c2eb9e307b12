package balancer

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/placement/balancer/trend"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// partKey returns the key after so many sixteenths of range i.
func partKey(i, parts int) []byte { return fmt.Appendf(key(i), "/%02d", parts) }

// unevenCluster has three equal ranges on four nodes, one of which is new. Their leaders are saturated, and have sampled their keys.
func unevenCluster(t *testing.T) *Cluster {
	c := parseCluster(t, "a b c d", "a* b c | b* c d | c* d a")
	c.Settings = Settings{LeaderPolicy: LeadersSpread, OnDemand: true, Paused: map[string]bool{Replicas: true, Hot: true, Leaders: true}}
	c.HotSince = map[ids.NodeID]time.Duration{}
	c.Trends = trend.Resume(nil)
	c.Trends.Usable = 3
	for i, used := range []float64{1, 1, 1, 0.4} {
		c.Nodes[i].CPUs, c.Nodes[i].UsedCPUs = 1, used
	}
	for i := range c.Ranges {
		r := &c.Ranges[i]
		r.Reads, r.Cost, r.Division = 20_000, 20_000, &cost.Division{}
		for parts := 1; parts < cost.PiecesMax; parts++ {
			r.Division.Keys = append(r.Division.Keys, partKey(i, parts))
		}
	}
	return c
}

// firstSteps plans every second, until a plan has steps or the time is over. It returns the last plan.
func firstSteps(c *Cluster, within time.Duration) (plan *Plan) {
	for end := c.Now + within; c.Now < end; c.Now += time.Second {
		plan = MakePlan(c)
		c.Trends = plan.Trends
		if len(plan.Steps) > 0 {
			break
		}
	}
	return plan
}

func TestRecutChoosesEvenBoundaries(t *testing.T) {
	c := unevenCluster(t)
	if plan := firstSteps(c, seconds(saturatedSeconds)); len(plan.Steps) > 0 {
		t.Fatalf("planned %q for a brief load", script(plan))
	}
	var want []string
	for i, parts := range []int{12, 8, 4} {
		want = append(want, fmt.Sprintf("%d split %s", 10+i, ids.KeyString(partKey(i, parts))))
	}
	if plan := firstSteps(c, time.Minute); script(plan) != strings.Join(want, "; ") {
		t.Errorf("planned %q, expected %q\n%s", script(plan), want, refusals(plan))
	}
}

func TestRecutIsRefused(t *testing.T) {
	for name, change := range map[string]func(c *Cluster){
		"even":           func(c *Cluster) { c.Ranges = append(c.Ranges[:2], halves(c.Ranges[2], partKey(2, 8))...) },
		"not saturated":  func(c *Cluster) { c.Nodes[0].UsedCPUs, c.Nodes[1].UsedCPUs, c.Nodes[2].UsedCPUs = 0.6, 0.6, 0.6 },
		"a manual split": func(c *Cluster) { c.Ranges[1].Kept = true },
		"a large range":  func(c *Cluster) { c.Ranges[1].Bytes = 1 << 30 },
		"a pinned range": func(c *Cluster) { c.Ranges[1].Pinned = true },
		"a hot key":      func(c *Cluster) { c.Ranges[1].Division = &cost.Division{Obstacle: cost.SingleKey} },
		"too few keys":   func(c *Cluster) { c.Ranges[1].Division.Keys = c.Ranges[1].Division.Keys[:7] },
		"no sample yet":  func(c *Cluster) { c.Ranges[1].Division = nil },
		"few callers":    func(c *Cluster) { c.Latency = 5 * time.Millisecond },
		"paused merges":  func(c *Cluster) { c.Settings.Paused[MergeRanges] = true },
		"a fixed size":   func(c *Cluster) { c.Settings.OnDemand = false },
		"no new node":    func(c *Cluster) { c.Trends.Usable = 4 },
		"a recent recut": func(c *Cluster) {
			c.Trends.Usable = 4
			c.Trends.Recut = trend.Recut{At: c.Now}
		},
		"a corrected recut": func(c *Cluster) {
			c.Trends.Usable = 4
			c.Trends.Recut = trend.Recut{At: c.Now - recutWithin, IsCorrection: true}
		},
	} {
		c := unevenCluster(t)
		change(c)
		if plan := firstSteps(c, 2*time.Minute); len(plan.Steps) > 0 {
			t.Errorf("%s: planned %q", name, script(plan))
		}
	}
}

func TestRecutIsCorrected(t *testing.T) {
	c := unevenCluster(t)
	c.Trends.Usable = 4
	c.Trends.Recut = trend.Recut{At: c.Now - recutWithin}
	plan := firstSteps(c, 2*time.Minute)
	if len(recutSteps(plan)) == 0 || !plan.Trends.Recut.IsCorrection {
		t.Errorf("planned %q, with %+v\n%s", script(plan), plan.Trends.Recut, refusals(plan))
	}
}

// halves returns a range as it is after a split. Each half has the cost of the whole, as it may in the first reports.
func halves(r Range, at []byte) []Range {
	left, right := *r.Desc, *r.Desc
	left.Span.End = at
	right.Span.Start, right.ID = at, right.ID+10
	both := []Range{r, r}
	both[0].Desc, both[1].Desc = &left, &right
	return both
}

// Ranges merge across an old boundary only once both have been split, and never across a new one.
func TestRecutMergesOldBoundaries(t *testing.T) {
	c := unevenCluster(t)
	firstSteps(c, 2*time.Minute)
	whole := c.Ranges
	merges := func() (steps []string) {
		for _, step := range MakePlan(c).Steps {
			if step.Scheduler == MergeRanges {
				steps = append(steps, fmt.Sprint(step.Range, " ", step.Kind, " ", nodeName(step.Node)))
			}
		}
		return steps
	}
	c.Ranges = slices.Concat(halves(whole[0], partKey(0, 12)), whole[1:])
	if got := merges(); got != nil {
		t.Errorf("planned %q before the second split", got)
	}
	c.Ranges = slices.Concat(c.Ranges[:2], halves(whole[1], partKey(1, 8)), whole[2:])
	if got, want := merges(), []string{"11 add-learner a"}; !slices.Equal(got, want) {
		t.Errorf("planned %q, expected %q", got, want)
	}
}

// recutSteps returns the steps of a plan that belong to a recut.
func recutSteps(plan *Plan) (steps []Step) {
	for _, step := range plan.Steps {
		if step.Reason == recutReason {
			steps = append(steps, step)
		}
	}
	return steps
}

// begunRecut returns unevenCluster just after it has planned its splits, none of which has happened.
func begunRecut(t *testing.T) *Cluster {
	c := unevenCluster(t)
	if plan := firstSteps(c, 2*time.Minute); len(recutSteps(plan)) == 0 {
		t.Fatalf("no recut begins:\n%s", refusals(plan))
	}
	return c
}

// A recut must not begin if its merges may be large or impossible, or if some node cannot get its piece.
func TestRecutNeedsAllItsSteps(t *testing.T) {
	for name, change := range map[string]func(c *Cluster){
		"an unknown size": func(c *Cluster) { c.Ranges[1].Unmeasured = true },
		"paused moves":    func(c *Cluster) { c.Settings.Paused[Finish] = true },
		"a full disk": func(c *Cluster) {
			c.Nodes = append(c.Nodes, parseNodes(t, "e:full")...)
			c.Nodes[4].CPUs = 1
		},
		"a small disk": func(c *Cluster) {
			c.Nodes = append(c.Nodes, parseNodes(t, "e")...)
			c.Nodes[4].CPUs, c.Nodes[4].CapacityBytes, c.Nodes[4].FreeBytes = 1, 1<<20, 1<<20
		},
	} {
		c := unevenCluster(t)
		change(c)
		if plan := firstSteps(c, 2*time.Minute); len(recutSteps(plan)) > 0 {
			t.Errorf("%s: planned %q", name, script(plan))
		}
	}
}

// A pause of the splits must not preserve a recut, whose keys suit only the load of its time.
func TestRecutExpiresWhileSplitsArePaused(t *testing.T) {
	c := begunRecut(t)
	c.Settings.Paused[SplitRanges] = true
	firstSteps(c, recutWithin+time.Minute)
	if c.Trends.Recut.Keys != nil {
		t.Errorf("the recut is still under way after %v", c.Now-c.Trends.Recut.At)
	}
	c.Settings.Paused[SplitRanges] = false
	for i := range c.Nodes {
		c.Nodes[i].UsedCPUs = 0.1
	}
	if plan := MakePlan(c); len(plan.Steps) > 0 {
		t.Errorf("planned %q for an idle cluster", script(plan))
	}
}

func TestRecutYieldsHalfway(t *testing.T) {
	for name, change := range map[string]func(c *Cluster){
		"paused merges": func(c *Cluster) { c.Settings.Paused[MergeRanges] = true },
		"a pin":         func(c *Cluster) { c.Ranges[1].Pinned, c.Ranges[1].Kept, c.Ranges[2].Kept = true, true, true },
	} {
		c := begunRecut(t)
		change(c)
		if plan := MakePlan(c); len(recutSteps(plan)) > 0 {
			t.Errorf("%s: planned %q", name, script(plan))
		}
	}
}

// A learner member prevents merges for as long as it stays, so the sequencer must not wait for a recut.
func TestImpossibleRecutDelaysNoHandover(t *testing.T) {
	c := reservedCluster(t, "a* b c d i j+", "a* b c j+ | a b* c j+ | a b c* j+ | d* e f j+ | d e* f j+ | d e f* j+")
	c.Nodes = append(c.Nodes, parseNodes(t, "j")...)
	c.Nodes[9].Labels = map[string]string{ids.LearnerLabel: "true"}
	c.HotSince = map[ids.NodeID]time.Duration{}
	c.Trends = trend.Resume(nil)
	c.Trends.Usable = 6
	c.Settings.OnDemand = true
	c.Settings.Paused = map[string]bool{Replicas: true, Hot: true}
	if plan := firstSteps(c, 10*time.Minute); script(plan) != "1 lead i" {
		t.Errorf("planned %q\n%s", script(plan), refusals(plan))
	}
}
