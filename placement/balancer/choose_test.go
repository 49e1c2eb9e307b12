package balancer

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// gatherAfter is how long the Choosers of these tests wait before they colocate leaders again.
const gatherAfter = 5 * time.Minute

// change is a choice, and when it was made.
type change struct {
	at     time.Duration
	policy LeaderPolicy
	why    string
}

// choices has a Chooser decide for three nodes once a second. demand says how many CPUs the work of all
// leaders takes; the first node has them all at the start. Each node has one CPU, and follows for a third of
// that.
func choices(within time.Duration, demand func(at time.Duration) float64) (all []change) {
	var h Chooser
	c := &Cluster{Settings: Settings{Home: 1, Automatic: true, MergeAfter: gatherAfter}, Nodes: []Node{
		{ID: 1, Name: "a", Live: true, CPUs: 1}, {ID: 2, Name: "b", Live: true, CPUs: 1},
		{ID: 3, Name: "c", Live: true, CPUs: 1},
	}}
	for c.Now = time.Hour; c.Now < time.Hour+within; c.Now += time.Second {
		d := demand(c.Now - time.Hour)
		use := [3]float64{d, d / 3, d / 3}
		if c.Settings.LeaderPolicy == LeadersSpread {
			use = [3]float64{d * 5 / 9, d * 5 / 9, d * 5 / 9}
		}
		for i := range c.Nodes {
			c.Nodes[i].UsedCPUs = min(use[i], 1)
		}
		policy, why := h.Choose(c)
		if policy != c.Settings.LeaderPolicy {
			all = append(all, change{c.Now - time.Hour, policy, why})
			c.Settings.LeaderPolicy = policy
		}
	}
	return all
}

// TestChooser: a busy node gives leaders away within half a minute, and gets them back minutes after the load
// has fallen.
func TestChooser(t *testing.T) {
	const rises, falls = 10 * time.Minute, 20 * time.Minute
	all := choices(time.Hour, func(at time.Duration) float64 {
		if at >= rises && at < falls {
			return 1.5
		}
		return 0.1
	})
	if len(all) != 2 || all[0].policy != LeadersSpread || all[1].policy != LeadersGathered {
		t.Fatalf("chosen: %v", all)
	}
	if after := all[0].at - rises; after < 5*time.Second || after > 30*time.Second {
		t.Errorf("leaders are spread %v after the load has risen", after)
	}
	if after := all[1].at - falls; after < gatherAfter || after > gatherAfter+time.Minute {
		t.Errorf("leaders are gathered %v after the load has fallen", after)
	}
	if !strings.HasPrefix(all[0].why, "a used 7") || !strings.HasPrefix(all[1].why, "for 5 minutes no node") {
		t.Errorf("reasons: %q, %q", all[0].why, all[1].why)
	}
}

// TestChooserRests: no constant load, and none that swings around a threshold, moves leaders to and fro.
func TestChooserRests(t *testing.T) {
	longtest.Skip(t)
	for load := 0.0; load < 3; load += 0.05 {
		if all := choices(2*time.Hour, func(time.Duration) float64 { return load }); len(all) > 1 {
			t.Errorf("a constant load of %.2f: %v", load, all)
		}
		for _, seconds := range []float64{4, 30, 120, 240} {
			all := choices(2*time.Hour, func(at time.Duration) float64 {
				return load * (1 + 0.5*math.Sin(2*math.Pi*at.Seconds()/seconds))
			})
			if len(all) > 1 {
				t.Errorf("a load of %.2f that swings within %v s: %v", load, seconds, all)
			}
		}
	}
}

// TestChooserStays: what does not help, or is not known, changes nothing.
func TestChooserStays(t *testing.T) {
	const gathered, spread = LeadersGathered, LeadersSpread
	nodes := func(used ...float64) (all []Node) { // of 2 CPUs each; -1: unknown
		for i, u := range used {
			n := Node{ID: ids.NodeID(i + 1), Live: true}
			if u >= 0 {
				n.CPUs, n.UsedCPUs = 2, u
			}
			all = append(all, n)
		}
		return all
	}
	for _, tc := range []struct {
		name    string
		nodes   []Node
		present LeaderPolicy
		paused  bool
		want    LeaderPolicy
	}{
		{"busy", nodes(2, 1, 0.5), gathered, false, spread},
		{"paused", nodes(2, 1, 0.5), gathered, true, gathered},
		{"alone", nodes(2), gathered, false, gathered},
		{"the load is not known", nodes(-1, 1), gathered, false, gathered},
		{"idle", nodes(0.1, 0.1), spread, false, gathered},
		{"idle, and paused", nodes(0.1, 0.1), spread, true, spread},
		{"another node is busy", nodes(0.1, 1), spread, false, spread},
		{"idle, as far as is known", nodes(-1, 0.1), spread, false, spread},
	} {
		var h Chooser
		c := &Cluster{Nodes: tc.nodes, Settings: Settings{
			Home: 1, LeaderPolicy: tc.present, MergeAfter: gatherAfter, Paused: map[string]bool{Leaders: tc.paused},
		}}
		got := tc.present
		for ; c.Now < 2*gatherAfter && got == tc.present; c.Now += 2 * time.Second {
			got, _ = h.Choose(c)
		}
		if got != tc.want {
			t.Errorf("%s: from %v to %v, not %v", tc.name, tc.present, got, tc.want)
		}
	}
}

// TestAutomaticLeadersMoveSlowly: a plan moves only some of the leaders, unless an operator has asked for it.
func TestAutomaticLeadersMoveSlowly(t *testing.T) {
	c := parseCluster(t, "a b c", strings.TrimSuffix(strings.Repeat("a* b c | ", 300), " | "))
	c.Settings.LeaderPolicy = LeadersSpread
	if n := len(MakePlan(c).Steps); n < 150 {
		t.Errorf("%d leaders are spread at once for an operator", n)
	}
	c.Settings.Automatic = true
	if n := len(MakePlan(c).Steps); n != leadersAtOnce {
		t.Errorf("%d leaders are spread at once, not %d", n, leadersAtOnce)
	}
}
