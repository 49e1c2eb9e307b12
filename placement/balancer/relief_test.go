package balancer

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// reliefCluster has copysets of three nodes with one CPU each. Every node leads as many equal ranges, and a is Home.
func reliefCluster(t *testing.T, nodes, rangesEach int) *Cluster {
	names := strings.Fields("a b c d e f g h i")[:nodes]
	var ranges []string
	for i := range nodes * rangesEach {
		n := i / rangesEach
		set := slices.Clone(names[n-n%3:][:3])
		set[n%3] += "*"
		ranges = append(ranges, strings.Join(set, " "))
	}
	c := parseCluster(t, strings.Join(names, " "), strings.Join(ranges, " | "))
	c.Settings = Settings{
		Home: nodeID("a"), LeaderPolicy: LeadersSpread, Automatic: true,
		Paused: map[string]bool{SplitRanges: true, MergeRanges: true, Replicas: true, Hot: true},
	}
	for i := range c.Ranges {
		c.Ranges[i].Cost = 2000 / float64(rangesEach)
	}
	return c
}

// cpuModel is the CPU time of every node, that of one node's share of the leaders, and that of the sequencer.
type cpuModel struct{ base, leaders, sequencer float64 }

// run plans and transfers leaders for a while. It returns the number of transfers, and of the ranges that Home then leads.
func (m cpuModel) run(h *Chooser, c *Cluster, span time.Duration) (transfers, led int) {
	for end := c.Now + span; c.Now < end; c.Now += 2 * time.Second {
		for i := range c.Nodes {
			n := &c.Nodes[i]
			n.CPUs, n.UsedCPUs = 1, m.base+m.sequencer*float64(b2i(n.ID == c.Settings.Home))
			for _, r := range c.Ranges {
				if r.Leader == n.ID {
					n.UsedCPUs += m.leaders * float64(len(c.Nodes)) / float64(len(c.Ranges))
				}
			}
			n.UsedCPUs = min(n.UsedCPUs, 1)
		}
		h.Choose(c)
		c.Settings.Relieved = h.Relieved(c)
		for _, s := range MakePlan(c).Steps {
			r := &c.Ranges[s.Range-c.Ranges[0].Desc.ID]
			r.Leader, r.LeaderSince = s.Node, c.Now
			transfers++
		}
	}
	for _, r := range c.Ranges {
		led += b2i(r.Leader == c.Settings.Home)
	}
	return transfers, led
}

func TestRelief(t *testing.T) {
	for _, tc := range []struct {
		name     string
		nodes    int
		cpu      cpuModel
		relieved bool
	}{
		{"saturated", 9, cpuModel{0.5, 0.2, 0.4}, true},
		{"nearly idle without its leaders", 9, cpuModel{0, 0.55, 0.2}, true},
		{"busy but not saturated", 9, cpuModel{0.1, 0.2, 0.3}, false},
		{"all are saturated", 9, cpuModel{0.6, 0.3, 0.3}, false},
		{"three nodes", 3, cpuModel{0.2, 0.2, 0.6}, false},
	} {
		for _, each := range []int{1, 12} {
			c, h := reliefCluster(t, tc.nodes, each), new(Chooser)
			if _, led := tc.cpu.run(h, c, 90*time.Second); led != each*b2i(!tc.relieved) {
				t.Errorf("%s: the sequencer's node leads %d of its %d ranges", tc.name, led, each)
			}
			if transfers, _ := tc.cpu.run(h, c, 2*gatherAfter); transfers > 0 {
				t.Errorf("%s, %d ranges each: %d more transfers under a constant load", tc.name, each, transfers)
			}
		}
	}
}

func TestReliefEnds(t *testing.T) {
	heavy, light := cpuModel{0.5, 0.2, 0.4}, cpuModel{0.1, 0.1, 0.1}
	c, h := reliefCluster(t, 9, 1), new(Chooser)
	for _, phase := range []struct {
		name, home string
		cpu        cpuModel
		span       time.Duration
		led        int
	}{
		{"a burst", "a", heavy, loadOver * 3 / 2, 1},
		{"a pause", "a", light, time.Minute, 1},
		{"saturation", "a", heavy, time.Minute, 0},
		{"a lull", "a", light, gatherAfter / 2, 0},
		{"a long lull", "a", light, gatherAfter, 1},
		{"more saturation", "a", heavy, time.Minute, 0},
		{"a move of the sequencer", "d", light, time.Minute, 1},
	} {
		c.Settings.Home = nodeID(phase.home)
		if _, led := phase.cpu.run(h, c, phase.span); led != phase.led {
			t.Fatalf("after %s, the sequencer's node leads %d ranges, expected %d", phase.name, led, phase.led)
		}
	}
}

// A range with most of the load would saturate any node, and is cheapest beside the sequencer.
func TestNoReliefFromDominantRange(t *testing.T) {
	c := reliefCluster(t, 9, 1)
	c.Ranges[0].Cost *= 100
	if (cpuModel{0.5, 0.2, 0.4}).run(new(Chooser), c, time.Minute); c.Settings.Relieved != 0 {
		t.Error("the node was relieved")
	}
}
