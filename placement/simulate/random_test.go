package simulate

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestLoopRandomClusters draws clusters with rules, zones, unequal nodes and shifting load. They have room for their
// load, so no node may stay saturated, and relief must not cost much. Rules and zones hold after every step.
func TestLoopRandomClusters(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		for i := range longtest.Pick(1, 6) {
			t.Run(fmt.Sprint(i), func(t *testing.T) {
				lines := randomScenario(rand.New(rand.NewPCG(seed, uint64(i))))
				t.Log(strings.Join(lines, "\n"))
				s := prepareLoop(t, seed, lines...)
				for i := range s.cluster.Ranges {
					checkPlacement(t, s, &s.cluster.Ranges[i], "at the start")
				}
				s.observe = func(step balancer.Step) { checkPlacement(t, s, s.find(step.Range), "after "+step.String()) }
				a := finishLoop(t, s)
				// The run is short, so a single relief of the small nodes counts twelve times.
				atMost(t, "times the data is copied per day", a.CopiedPerDay, 3)
				atMost(t, "seconds that a node stays saturated", time.Duration(a.LongestSaturated).Seconds(), 300)
			})
		}
	})
}

// randomScenario returns a cluster in which each zone has the same nodes, at least two of them in each of two tiers.
// The sum of all its loads at their peaks is about half of what the nodes can serve.
func randomScenario(rng *rand.Rand) []string {
	var nodes []string
	cpus := map[string]float64{}
	for _, tier := range []string{"fast", "slow", "fast", "slow", "slow"}[:4+rng.IntN(2)] {
		size := float64(int(1) << rng.IntN(3))
		cpus[tier] += 3 * size
		nodes = append(nodes, fmt.Sprintf("{count: 3, cpus: %g, capacity: %dGiB, labels: [{name: zone, values: [a, b, c]}, {name: tier, values: [%s]}]}",
			size, 256<<rng.IntN(3), tier))
	}
	// dataFor returns a prefix whose load takes a tenth to a fifth of a tier's CPUs if it has five replicas.
	dataFor := func(prefix, tier string) string {
		writeShare := 0.1 + 0.4*rng.Float64()
		rate := (0.1 + 0.1*rng.Float64()) * cpus[tier] / (writeShare*(writeTime+4*followTime) + (1-writeShare)*readTime)
		return metadata(prefix, 40+rng.IntN(30), rate*writeShare, rate*(1-writeShare))
	}
	rules := []string{"{prefix: /fast/, require: [tier=fast]}"}
	switch rng.IntN(3) {
	case 0:
		rules = append(rules, "{prefix: /rest/, forbid: [tier=fast]}")
	case 1:
		rules = append(rules, "{prefix: /rest/, replicas: 5}")
	}
	workload := []string{
		jobs(2000 + 6000*rng.Float64()),
		fmt.Sprintf("{daily: %d%%}", 1+rng.IntN(30)),
		fmt.Sprintf("{every: %dm, for: 10s-1m, factor: %.2f}", 5+rng.IntN(15), 1.5*rng.Float64()),
	}
	// Even the smallest node can carry the other work once it has shed its ranges.
	busy := fmt.Sprintf("{at: %dm, busy: {nodes: 1, cpus: %.2f, for: 30m}}", rng.IntN(45), 0.1+0.4*rng.Float64())
	return []string{
		list("nodes", nodes...), list("data", dataFor("/fast/", "fast"), dataFor("/rest/", "slow")), list("rules", rules...),
		list("workload", workload...), list("events", busy), "duration: 2h",
	}
}

// checkPlacement fails if a range breaks its rule, or would lose its quorum with one zone.
func checkPlacement(t *testing.T, s *simulation, r *balancer.Range, when string) {
	t.Helper()
	if r.Desc.ID == ids.PlacementRange {
		return
	}
	bounds, rules := s.cluster.Settings.Rules.Within(r.Desc.Span)
	if len(bounds) > 0 {
		t.Fatalf("%s: range %d spans several rules", when, r.Desc.ID)
	}
	want, voters, byZone := 3, 0, map[string]int{}
	if rules[0] != nil && rules[0].Replicas > 0 {
		want = rules[0].Replicas
	}
	for _, rep := range r.Desc.Replicas {
		n := s.node(rep.Node)
		if !rules[0].Allows(n.Labels) {
			t.Fatalf("%s: range %d has a replica on %s, which its rule excludes", when, r.Desc.ID, n.Name)
		}
		if !rep.Learner {
			voters++
			byZone[n.Labels["zone"]]++
		}
	}
	for zone, count := range byZone {
		if voters < want || 2*count >= voters {
			t.Fatalf("%s: range %d has %d of %d voters, %d of them in zone %s", when, r.Desc.ID, voters, want, count, zone)
		}
	}
}
