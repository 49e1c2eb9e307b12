package simulate

import (
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/placement/balancer"
)

// This file has the helpers of the closed-loop tests, which run the balancer with its default settings for hours.

var (
	seedFlag  = flag.Uint64("simulate.seed", 0, "first seed of the closed-loop tests (default: TEST_FIRST_SEED + 1)")
	seedsFlag = flag.Uint64("simulate.seeds", 1, "number of seeds of the closed-loop tests")
)

const (
	kib = 1 << 10
	mib = 1 << 20
)

// eachSeed runs a subtest for each seed.
func eachSeed(t *testing.T, test func(t *testing.T, seed uint64)) {
	first := *seedFlag
	def(&first, longtest.FirstSeed()+1)
	for seed := first; seed < first+*seedsFlag; seed++ {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) { test(t, seed) })
	}
}

// prepareLoop returns a scenario's cluster at its start, with the defaults of a server that has four CPUs.
func prepareLoop(t *testing.T, seed uint64, lines ...string) *simulation {
	t.Helper()
	s := build(parse(t, fmt.Sprintf("seed: %d\nbandwidth: 32MiB\nsettings: {leaders: auto}\n%s", seed, strings.Join(lines, "\n"))))
	if err := s.prepare(t.Context()); err != nil {
		t.Fatal(err)
	}
	return s
}

// outcome is the activity of a closed loop.
type outcome struct {
	activity
	// joinedBytes were copied to keep adjacent ranges together.
	joinedBytes float64
}

func runLoop(t *testing.T, seed uint64, lines ...string) outcome {
	t.Helper()
	s := prepareLoop(t, seed, lines...)
	joined := 0.0
	s.observe = func(step balancer.Step) {
		if step.Kind == balancer.AddLearner && strings.Contains(step.Reason, "adjacent") && s.elapsed() >= time.Duration(s.Warmup) {
			joined += float64(s.find(step.Range).Bytes)
		}
	}
	return outcome{finishLoop(t, s), joined}
}

func finishLoop(t *testing.T, s *simulation) activity {
	t.Helper()
	r, err := s.run(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	r.Activity.print(&text)
	t.Logf("%d ranges, %s", len(s.cluster.Ranges), strings.TrimSpace(text.String()))
	for _, f := range r.Findings {
		if !f.OK {
			t.Error(f.What)
		}
	}
	return r.Activity
}

// copies returns the copied bytes as a number of directories (see metadata), so that a large range counts as many.
func (a *activity) copies() float64 { return a.CopiedBytes / (170 * mib) }

func (a *activity) perHour(count float64) float64 { return count / time.Duration(a.Period).Hours() }

func atMost(t *testing.T, what string, got, limit float64) {
	t.Helper()
	if !(got <= limit) { // NaN fails too
		t.Errorf("%s: got %.3g, want at most %g", what, got, limit)
	}
}

// wantQuiet checks a cluster with spare capacity whose data does not grow. Joining runs is a one-time cost, and exempt.
func wantQuiet(t *testing.T, o outcome) {
	t.Helper()
	days := time.Duration(o.Period).Hours() / 24
	atMost(t, "times the data is copied per day, without joins", (o.CopiedBytes-o.joinedBytes)/days/o.StoredBytes, 0.25)
}

// length returns the warm-up and the duration of a scenario. The duration is a sixth as long unless tests run in full.
// The warm-up stays, because runs are joined during it.
func length(warmup, duration time.Duration) string {
	return fmt.Sprintf("warmup: %v\nduration: %v", warmup, longtest.Pick(duration/6, duration))
}

// zoned returns a group of nodes in three zones. The labels zone and slot identify each of the first nine.
func zoned(count int, cpus float64, disk string) string {
	const labels = "[{name: zone, values: [a, b, c]}, {name: slot, values: [s0, s1, s2]}]"
	return fmt.Sprintf("{count: %d, cpus: %g, capacity: %s, labels: %s}", count, cpus, disk, labels)
}

func list(key string, items ...string) string { return key + ": [" + strings.Join(items, ", ") + "]" }

// metadata returns directories of about 170 MiB each, which share a load evenly.
func metadata(prefix string, count int, writes, reads float64) string {
	return fmt.Sprintf("{prefix: %s, directories: %d, size: 120MiB-220MiB, valueSize: 200, writes: %f, reads: %f}",
		prefix, count, writes/float64(count), reads/float64(count))
}

// jobs returns a shift in which a job starts about every two minutes, and sends its requests to four adjacent directories.
func jobs(rate float64) string {
	return fmt.Sprintf("{every: 2m, random: true, for: 1m-10m, directories: 4, writes: %f, reads: %f}", rate/6, rate*5/6)
}

// kubernetesResources has the bytes and the requests per second for each node of a Kubernetes cluster.
var kubernetesResources = []struct {
	name                           string
	size, valueSize, writes, reads float64
}{
	{"configmaps", 400 * kib, 4 * kib, 1.0 / 1000, 1.0 / 100},
	{"events", 200 * kib, 600, 1.0 / 20, 0},
	{"leases", 500, 500, 1.0 / 10, 1.0 / 50},
	{"nodes", 20 * kib, 10 * kib, 1.0 / 300, 1.0 / 300},
	{"pods", 240 * kib, 8 * kib, 1.0 / 50, 1.0 / 50},
	{"secrets", 200 * kib, 4 * kib, 1.0 / 1000, 1.0 / 100},
}

// controlPlanes returns the data of Kubernetes clusters with up to 5,000 nodes. In their workload, the load follows a
// daily cycle, and about once an hour a rollout multiplies a cluster's requests for pods and events.
func controlPlanes(seed uint64, count int) (data, workload string) {
	var sets []string
	shifts := []string{"{daily: 40%}"}
	for i, rank := range rand.New(rand.NewPCG(seed, 2)).Perm(count) {
		nodes := 5000 / math.Pow(float64(rank+1), 0.8)
		for _, r := range kubernetesResources {
			sets = append(sets, fmt.Sprintf("{prefix: /%d/%s/, size: %.0f, valueSize: %.0f, writes: %f, reads: %f}",
				i, r.name, nodes*r.size, r.valueSize, nodes*r.writes, nodes*r.reads))
		}
		shifts = append(shifts, fmt.Sprintf("{prefixes: [/%d/events/, /%[1]d/pods/], every: 1h, random: true, for: 1m-5m, factor: 5}", i))
	}
	return list("data", sets...), list("workload", shifts...)
}
