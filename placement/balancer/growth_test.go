package balancer

import (
	"fmt"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestGrowthAndRepair: nodes join one after the other while ranges move, and then three fail one by one. Each time,
// the cluster comes to rest balanced and within its budget of node pairs.
func TestGrowthAndRepair(t *testing.T) {
	longtest.Skip(t)
	for _, tc := range []struct {
		nodes, ranges, seeds int
		fatal                float64
	}{{10, 60, randomRuns(), 0.47}, {20, 300, randomRuns() / 4, 0.25}, {100, 1000, randomRuns() / 50, 0.08}} {
		for _, pattern := range []string{"-", "abc"} {
			var worst [2]float64 // after growth, and after repairs
			for seed := range max(tc.seeds, 1) {
				t.Run(fmt.Sprintf("nodes=%d,zones=%d,seed=%d", tc.nodes, len(pattern), seed), func(t *testing.T) {
					f := newFarm(t, uint64(seed), zonesOf(pattern, 3), tc.ranges+seed%tc.nodes, 3)
					if seed%3 != 1 {
						f.Settings.MergeAfter = 1000 * f.Now // joins take many plans
					}
					for _, zone := range zonesOf(pattern, tc.nodes)[3:] {
						if f.join(string(zone)); f.IntN(tc.nodes/4) == 0 {
							f.round()
						}
					}
					victims := f.Perm(tc.nodes / 3)
					for lost := range 4 {
						if lost > 0 {
							f.lose(3*victims[lost-1] + lost - 1) // one of each zone
						}
						f.settle()
						f.expectBalance(pattern != "-")
						fatal, all := FatalPairs(&f.Cluster)
						worst[min(lost, 1)] = max(worst[min(lost, 1)], float64(fatal)/float64(all))
					}
				})
			}
			t.Logf("%d nodes, %d zones: at worst %.1f%% of pairs after growth, and %.1f%% after repairs",
				tc.nodes, len(pattern), 100*worst[0], 100*worst[1])
			if max(worst[0], worst[1]) > tc.fatal {
				t.Errorf("want at most %.0f%%", 100*tc.fatal)
			}
		}
	}
}

// TestTinyRangesRespectReceiver: many tiny ranges are queued for a new node, but from so few senders that it has to
// reject none.
func TestTinyRangesRespectReceiver(t *testing.T) {
	f := newFarm(t, 1, zonesOf("-", 5), 600, 3)
	for i := range f.Ranges {
		f.Ranges[i].Bytes = 100
	}
	f.join("-")
	queued := map[ids.NodeID]int{}
	for _, s := range MakePlan(&f.Cluster).Steps {
		if s.Kind == AddLearner && s.Node == 6 {
			queued[f.Ranges[s.Range-10].Leader]++
		}
	}
	all, atOnce := 0, 0
	for _, count := range queued {
		all, atOnce = all+count, atOnce+min(count, sentAtOnce)
	}
	if all < 16 || atOnce > receivedAtOnce {
		t.Errorf("%d snapshots, %d of them at once: %v", all, atOnce, queued)
	}
}

// TestSplitGoesBeforeNextCopy: a split waits for a copy in flight, so a move that never pauses would starve it.
func TestSplitGoesBeforeNextCopy(t *testing.T) {
	for bytes, want := range map[uint64]string{200 << 20: "10 add e", 300 << 20: ""} {
		c := parseCluster(t, "a b c d e f", "a* b d")
		c.Moves = map[ids.RangeID]*Move{10: {Scheduler: Replicas, To: []ids.NodeID{nodeID("d"), nodeID("e"), nodeID("f")}}}
		last := MakePlan(c)
		c.Ranges[0].Bytes, c.Ranges[0].SplitKey = bytes, key(1)
		if got := script(&Plan{Steps: new(Planner).Advance(c, last)}); got != want {
			t.Errorf("%d bytes: planned %q, expected %q", bytes, got, want)
		}
	}
}
