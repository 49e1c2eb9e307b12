package simulate

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// These rates keep a node of one CPU about 80% busy, if it leads one range and follows two.
const nodeWrites, nodeReads = 10_500, 26_000

// stepsDuring runs the simulation for a time, and returns the steps.
func stepsDuring(t *testing.T, s *simulation, d time.Duration) (steps []balancer.Step) {
	s.observe = func(step balancer.Step) {
		t.Logf("%v: %v", s.elapsed(), step)
		steps = append(steps, step)
	}
	s.runFor(t.Context(), Duration(d))
	return steps
}

func sequencerMoves(steps []balancer.Step) (moves int) {
	for _, step := range steps {
		if step.Range == ids.PlacementRange && step.Kind == balancer.TransferLeader {
			moves++
		}
	}
	return moves
}

// ledShares returns the part of the load that each node leads.
func ledShares(s *simulation) map[ids.NodeID]float64 {
	shares := map[ids.NodeID]float64{}
	for i := range s.cluster.Ranges {
		r := &s.cluster.Ranges[i]
		shares[r.Leader] += s.shardOf(r).cost / s.offered
	}
	return shares
}

// wantReserved checks that the sequencer's node leads no load, that the others lead equal shares, and that all keep up.
func wantReserved(t *testing.T, s *simulation, demandMax float64) {
	t.Helper()
	shares := ledShares(s)
	for _, n := range s.cluster.Nodes {
		relative := shares[n.ID] * float64(len(s.cluster.Nodes)-1)
		if n.ID == s.cluster.Settings.Home {
			atMost(t, "shares that the sequencer's node leads", relative, 0)
		} else if relative < 0.8 || relative > 1.2 {
			t.Errorf("%s leads %.2f times its share", n.Name, relative)
		}
		atMost(t, "CPU demand of "+n.Name, s.nodes[n.ID].demand/n.CPUs, demandMax)
	}
}

func wantRest(t *testing.T, s *simulation, d time.Duration) {
	t.Helper()
	if steps := stepsDuring(t, s, d); len(steps) > 0 {
		t.Errorf("%d steps under a steady load, first %v", len(steps), steps[0])
	}
}

// grownCluster returns three nodes that are joined by more when a load begins.
func grownCluster(t *testing.T, seed uint64, nodes int, load string) *simulation {
	return prepareLoop(t, seed, "nodes: [{count: 3, cpus: 1}]", "ranges: {count: 1, size: 32MiB}", "planEvery: 1s", "duration: 2h",
		list("events", fmt.Sprintf("{at: 1s, load: {ranges: 1, %s}}", load), fmt.Sprintf("{at: 1s, add: {count: %d, cpus: 1}}", nodes-3)))
}

// nodeLoads have the rate of each kind of request that keeps one node busy.
var nodeLoads = []struct {
	kind string
	rate int
}{{"writes", nodeWrites}, {"reads", nodeReads}}

// TestLoopGrowthRelievesSequencer: after growth under a saturating load, the sequencer gets a node to itself.
func TestLoopGrowthRelievesSequencer(t *testing.T) {
	// With eight or twelve nodes, replicas may have to move again, because they do not divide as well.
	for nodes, settling := range map[int]time.Duration{8: 5 * time.Minute, 9: 2 * time.Minute, 12: 5 * time.Minute} {
		for _, load := range nodeLoads {
			t.Run(fmt.Sprintf("nodes=%d,%s", nodes, load.kind), func(t *testing.T) {
				eachSeed(t, func(t *testing.T, seed uint64) {
					s := grownCluster(t, seed, nodes, fmt.Sprintf("%s: %d", load.kind, (nodes-1)*load.rate))
					steps := stepsDuring(t, s, settling)
					atMost(t, "moves of the sequencer", float64(sequencerMoves(steps)), 1)
					wantReserved(t, s, 0.9)
					wantRest(t, s, longtest.Pick(15*time.Minute, 90*time.Minute))
				})
			})
		}
	}
}

// TestLoopStepwiseGrowth: the pieces that suited a smaller cluster are recut after each growth.
func TestLoopStepwiseGrowth(t *testing.T) {
	for _, sizes := range [][]int{{6, 9}, {5, 9}, {4, 6, 9}, {8, 9}, {9, 10}, {9, 12}} {
		for _, load := range nodeLoads {
			t.Run(fmt.Sprintf("nodes=%v,%s", sizes, load.kind), func(t *testing.T) {
				eachSeed(t, func(t *testing.T, seed uint64) { testStepwiseGrowth(t, seed, sizes, load.kind, load.rate) })
			})
		}
	}
}

// testStepwiseGrowth grows three nodes to each of the sizes in turn. The load keeps all nodes busy that should lead.
func testStepwiseGrowth(t *testing.T, seed uint64, sizes []int, kind string, rate int) {
	// Overloaded leaders understate their load, so a second recut may have to correct the first.
	const stage, settling, reservesFrom = 15 * time.Minute, 8 * time.Minute, 8
	var events, shifts []string
	nodes, leaders := 3, 0
	for i, size := range sizes {
		at, before := time.Duration(i)*stage+time.Second, leaders
		if leaders = size; size >= reservesFrom {
			leaders--
		}
		events = append(events, fmt.Sprintf("{at: %v, add: {count: %d, cpus: 1}}", at, size-nodes))
		shifts = append(shifts, fmt.Sprintf("{at: %v, %s: %d}", at, kind, (leaders-before)*rate))
		nodes = size
	}
	s := prepareLoop(t, seed, "nodes: [{count: 3, cpus: 1}]", "data: [{size: 32MiB}]", list("events", events...),
		list("workload", shifts...), "planEvery: 1s", "duration: 3h")
	for _, size := range sizes {
		steps := stepsDuring(t, s, settling)
		atMost(t, "moves of the sequencer", float64(sequencerMoves(steps)), 1)
		if size >= reservesFrom {
			wantReserved(t, s, 1)
		} else {
			wantEven(t, s)
		}
		wantRest(t, s, stage-settling)
	}
	wantRest(t, s, longtest.Pick(0, 90*time.Minute))
}

// wantEven checks that all nodes lead about equal shares.
func wantEven(t *testing.T, s *simulation) {
	t.Helper()
	shares := ledShares(s)
	for _, n := range s.cluster.Nodes {
		if relative := shares[n.ID] * float64(len(s.cluster.Nodes)); relative < 0.8 || relative > 1.2 {
			t.Errorf("%s leads %.2f times its share", n.Name, relative)
		}
	}
}

// TestLoopSmallClustersUseAllNodes: with few nodes, the sequencer costs less than a node's leaders are worth.
func TestLoopSmallClustersUseAllNodes(t *testing.T) {
	for _, nodes := range []int{4, 6} {
		s := grownCluster(t, 1, nodes, fmt.Sprint("reads: ", nodes*nodeReads))
		steps := stepsDuring(t, s, 5*time.Minute)
		atMost(t, "moves of the sequencer", float64(sequencerMoves(steps)), 0)
		if share := ledShares(s)[s.cluster.Settings.Home]; share*float64(nodes) < 0.8 {
			t.Errorf("the sequencer's node is one of %d, but leads %.0f%% of the load", nodes, 100*share)
		}
	}
}

// TestLoopConfinedTenants: rules keep three saturating tenants on three nodes each, so that none can spare a node.
func TestLoopConfinedTenants(t *testing.T) {
	// Writes stay in one range, whose leader can avoid the sequencer. Reads get a range per node, so one has to share with it.
	for load, demandMax := range map[string]float64{"writes: 18000": 0.9, fmt.Sprint("reads: ", 3*nodeReads): 1.15} {
		t.Run(load, func(t *testing.T) {
			eachSeed(t, func(t *testing.T, seed uint64) {
				var data, rules, shifts []string
				for _, zone := range []string{"a", "b", "c"} {
					data = append(data, fmt.Sprintf("{prefix: /%s/, size: 32MiB}", zone))
					rules = append(rules, fmt.Sprintf("{prefix: /%s/, require: [zone=%[1]s]}", zone))
					shifts = append(shifts, fmt.Sprintf("{prefixes: [/%s/], %s}", zone, load))
				}
				s := prepareLoop(t, seed, list("nodes", zoned(9, 1, "256GiB")), list("data", data...), list("rules", rules...),
					list("workload", shifts...), "planEvery: 1s", "duration: 2h")
				steps := stepsDuring(t, s, 5*time.Minute)
				atMost(t, "moves of the sequencer", float64(sequencerMoves(steps)), 1)
				wantRest(t, s, 15*time.Minute)
				for _, n := range s.cluster.Nodes {
					atMost(t, "CPU demand of "+n.Name, s.nodes[n.ID].demand/n.CPUs, demandMax)
				}
			})
		})
	}
}

// TestLoopChangingLoad: a load rises, falls and shifts between prefixes. Each change moves the sequencer at most once, and
// the leaders come to rest before the next.
func TestLoopChangingLoad(t *testing.T) {
	const phase, settling = 20 * time.Minute, 12 * time.Minute
	prefixes := []string{"/a/", "/b/", "/c/"}
	phases := longtest.Pick(6, 18)
	eachSeed(t, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 3))
		var data, shifts []string
		for _, prefix := range prefixes {
			data = append(data, fmt.Sprintf("{prefix: %s, size: 16MiB}", prefix))
		}
		for i := range phases {
			busyNodes := []float64{8, 8, 7, 4, 0.5}[rng.IntN(5)]
			writing := []float64{0, 0.05, 1}[rng.IntN(3)]
			first := rng.IntN(len(prefixes))
			busy := prefixes[first : first+1+rng.IntN(len(prefixes)-first)]
			shifts = append(shifts, fmt.Sprintf("{at: %v, for: %v, prefixes: [%s], writes: %.0f, reads: %.0f}", time.Duration(i)*phase, phase,
				strings.Join(busy, ", "), busyNodes*writing*nodeWrites, busyNodes*(1-writing)*nodeReads))
		}
		s := prepareLoop(t, seed, "nodes: [{count: 9, cpus: 1}]", list("data", data...), list("workload", shifts...),
			"planEvery: 2s", fmt.Sprint("duration: ", time.Duration(phases)*phase))
		for _, shift := range shifts {
			t.Log(shift)
			steps := stepsDuring(t, s, settling)
			late := stepsDuring(t, s, phase-settling)
			atMost(t, shift+": moves of the sequencer", float64(sequencerMoves(steps)+sequencerMoves(late)), 1)
			// Ranges that an earlier load needed may merge at any time, which also moves replicas and leaders.
			tidies := func(step balancer.Step) bool { return step.Scheduler == balancer.MergeRanges }
			transfers := func(step balancer.Step) bool { return step.Scheduler == balancer.Leaders }
			if at := slices.IndexFunc(late, transfers); at >= 0 && !slices.ContainsFunc(slices.Concat(steps, late), tidies) {
				t.Errorf("%s: leaders still move after %v: %v", shift, settling, late[at])
			}
		}
	})
}
