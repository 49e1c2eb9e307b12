package simulate

import (
	"bytes"
	"math"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// These tests check the model itself, against figures that do not depend on the balancer's choices.

func wantNear(t *testing.T, what string, got, want, tolerance float64) {
	t.Helper()
	if !(math.Abs(got-want) <= tolerance*want) {
		t.Errorf("%s: got %g, want %g", what, got, want)
	}
}

// total returns the sums over all ranges.
func total(s *simulation) (sum shard) {
	for i := range s.cluster.Ranges {
		sum = *sum.merge(s.shardOf(&s.cluster.Ranges[i]))
	}
	return sum
}

// TestSplitsKeepDataAndLoad: a split at a quantile divides a shard in that ratio, however narrow it has become.
func TestSplitsKeepDataAndLoad(t *testing.T) {
	seed := longtest.NextSeed(t)
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	h := newShard([]segment{
		newDirectory(prefixSpan("/a/"), 1e9, 0, rates{writes: 10}),
		newDirectory(prefixSpan("/b/"), 1e6, 4*kib, rates{reads: 1000}),
	})
	wantNear(t, "cost", h.cost, 2010, 0)
	for range 100 {
		share := 0.1 + 0.8*rng.Float64()
		left, right := h.split(h.quantile(share, (*segment).cost))
		wantNear(t, "cost below the key", left.cost, share*h.cost, 1e-6)
		wantNear(t, "cost after a merge", left.merge(right).cost, h.cost, 1e-9)
		wantNear(t, "bytes after a merge", left.merge(right).bytes, h.bytes, 1e-9)
		h = []*shard{left, right}[rng.IntN(2)]
	}
}

func TestWorkload(t *testing.T) {
	s := prepareLoop(t, 1, `
nodes: [{count: 3}]
data: [{prefix: /a/, directories: 10, writes: 10}, {prefix: /b/, writes: 1000}]
duration: 24h
workload:
  - {prefixes: [/a/], at: 1m, every: 10m, for: 1m, factor: 3}
  - {prefixes: [/a/], at: 11m, for: 2m, directories: 2, writes: 50}
  - {prefixes: [/b/], at: 1h, daily: 40%}`)
	for _, tc := range []struct {
		at     time.Duration
		writes float64
	}{
		{0, 1100}, {time.Minute, 1300}, {2 * time.Minute, 1100}, {11 * time.Minute, 1350}, {12 * time.Minute, 1150},
		{13 * time.Minute, 1100}, {6 * time.Hour, 1500}, {18 * time.Hour, 700},
	} {
		s.workload.update(tc.at)
		wantNear(t, "writes at "+tc.at.String(), total(s).offered.writes, tc.writes, 1e-9)
	}
}

// TestRandomShifts: a shift that lasts for a tenth of its mean interval is in effect for 1 - e^-0.1 of the time.
func TestRandomShifts(t *testing.T) {
	s := prepareLoop(t, 1, "nodes: [{count: 3}]\ndata: [{writes: 0}]\nduration: 500h",
		"workload: [{every: 10m, random: true, for: 30s-90s, writes: 1}]")
	active, samples := 0.0, 0.0
	for at := time.Duration(0); at < 500*time.Hour; at += 20 * time.Second {
		s.workload.update(at)
		active, samples = active+s.workload.dirs[0].extra.writes, samples+1
	}
	wantNear(t, "share of the time", active/samples, 0.095, 0.1)
}

// TestQueueKeepsItsSize: a queue has the data of its retention period, and its load moves to higher keys.
func TestQueueKeepsItsSize(t *testing.T) {
	s := prepareLoop(t, 1, "nodes: [{count: 3}]\ndata: [{writes: 100, valueSize: 1KiB, retention: 12m}]\nduration: 1h")
	var last []byte
	for at := time.Duration(0); at <= time.Hour; at += 6 * time.Minute {
		s.workload.update(at)
		sum := total(s)
		wantNear(t, "bytes", sum.bytes, 100*kib*720, 1e-6)
		wantNear(t, "writes", sum.offered.writes, 100, 1e-6)
		head := sum.quantile(0.5, (*segment).cost)
		if bytes.Compare(head, last) <= 0 {
			t.Errorf("at %v, the writes go to %q, after %q", at, head, last)
		}
		last = head
	}
}

// TestHistory: a range has one to two compaction intervals of history, which causes no split.
func TestHistory(t *testing.T) {
	s := prepareLoop(t, 1, "nodes: [{count: 3}]\ndata: [{size: 1MiB, writes: 1024, valueSize: 1KiB}]\ncompactEvery: 5m\nduration: 1h")
	for _, tc := range []struct {
		after Duration
		mib   float64
	}{{Duration(9 * time.Minute), 541}, {Duration(2 * time.Minute), 361}} {
		s.runFor(t.Context(), tc.after)
		s.measure()
		wantNear(t, "bytes", float64(s.find(ids.FirstUserRange).Bytes), tc.mib*mib, 1e-6)
	}
}

// TestSaturatedNode: for half of the measured time, the only node needs twice its CPUs.
func TestSaturatedNode(t *testing.T) {
	r := run(t, parse(t, `
nodes: [{count: 1, cpus: 1}]
data: [{reads: 5000, valueSize: 4KiB}]
warmup: 10m
duration: 20m
events: [{at: 5m, busy: {cpus: 1.69, for: 10m}}, {at: 20m, busy: {cpus: 1.69, for: 5m}}]
expect: {saturated: 49%}`))
	a := r.Activity
	wantNear(t, "peak demand", a.PeakDemand, 2, 1e-9)
	wantNear(t, "saturated share", a.saturatedShare(), 0.5, 1e-9)
	wantNear(t, "longest saturation", time.Duration(a.LongestSaturated).Minutes(), 5, 1e-9)
	wantNear(t, "unserved share", a.Unserved, 0.25, 1e-9)
	if a.BusiestNode != "n1" || r.OK() {
		t.Errorf("got the busiest node %q and the findings %v", a.BusiestNode, r.Findings)
	}
}

// TestSampledRates: reports jitter around the true rate, and smoothing reduces the variance of a count to a seventh.
func TestSampledRates(t *testing.T) {
	s := prepareLoop(t, 1, "nodes: [{count: 3}]\ndata: [{writes: 200}]\nduration: 1h")
	const reports = 20_000
	mean, variance := 0.0, 0.0
	for range reports {
		s.measure()
		rate := s.find(ids.FirstUserRange).Writes
		mean, variance = mean+rate/reports, variance+(rate-200)*(rate-200)/reports
	}
	wantNear(t, "mean", mean, 200, 0.01)
	wantNear(t, "variance", variance, 200/reportEvery.Seconds()/7, 0.1)
	if s.cluster.HotSince == nil {
		t.Error("the planner would take the rates for exact")
	}
}

// TestCopiedPerDay: replacing one of three nodes copies a third of the stored data.
func TestCopiedPerDay(t *testing.T) {
	r := run(t, parse(t, `
nodes: [{count: 3}]
data: [{directories: 8, size: 128MiB}]
settings: {paused: [replicas]}
duration: 1h
events: [{at: 1m, lose: {nodes: 1}}, {at: 2m, add: {count: 1}}]
expect: {copiedPerDay: 7.9}`))
	wantNear(t, "bytes copied by repair", r.Activity.CopiedBy[balancer.Repair], 1024*mib, 1e-6)
	var text strings.Builder
	if err := r.Print(&text); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"24.0 GiB per day, or 8.00 times the stored data", "FAILED  the data is copied 8.00 times per day"} {
		if !strings.Contains(text.String(), want) {
			t.Errorf("the report lacks %q:\n%s", want, &text)
		}
	}
}

// TestNewPlacementLeader: the sequencer's node follows the leader of the placement group.
func TestNewPlacementLeader(t *testing.T) {
	s := prepareLoop(t, 1, "nodes: [{count: 3}]\ndata: [{size: 1GiB}]\nduration: 1h")
	s.stop([]int{s.nodes[s.cluster.Settings.Home].place}, 0)
	s.plan()
	if !s.node(s.cluster.Settings.Home).Live || s.find(ids.FirstUserRange).SplitAt != s.cluster.Now {
		t.Errorf("no node took over from %v", s.cluster.Settings.Home)
	}
}

func TestInvalidLoad(t *testing.T) {
	const nodes = "nodes: [{count: 3}]\n"
	const good = nodes + "data: [{prefix: /a/}]\nduration: 1h\n"
	for text, want := range map[string]string{
		nodes + "data: [{}]\ncompactEvery: 5m":                   "require a duration",
		nodes + "data: [{}]\nduration: 1000h":                    "expected 0 to 720h",
		nodes + "data: [{prefix: /a/b}, {prefix: /a/}]":          `"/a/" and "/a/b" overlap`,
		nodes + "data: [{directories: 2000000}]":                 "too many directories",
		nodes + "data: [{retention: 1h}]\nduration: 1h":          "add writes and valueSize",
		nodes + "data: [{retention: 1h, size: 1}]\nduration: 1h": "remove size and directories",
		good + "ranges: {count: 3}":                              "data replaces ranges",
		good + "stopAfter: 1h":                                   "remove calmFor and stopAfter",
		good + "workload: [{for: 1m}]":                           "workload[0]: the load would not change",
		good + "workload: [{factor: 2, every: 1m}]":              "add for",
		good + "workload: [{factor: 2, random: true}]":           "invalid every",
		good + "workload: [{factor: 2, for: 2m-1m}]":             `invalid duration "2m-1m"`,
		good + "workload: [{daily: 2}]":                          "expected 0% to 100%",
		good + "workload: [{factor: 2, prefixes: [/b/]}]":        `no directory has the prefix "/b/"`,
		good + "events: [{busy: {nodes: 1}}]":                    "requires the CPUs",
		good + "events: [{at: 2h, slow: {}}]":                    "raise duration",
		good + "events: [{add: {count: 1, cpus: -1}}]":           "invalid cpus",
		"nodes: [{count: 3, labels: [{name: zone}]}]":            "expected at least one value",
	} {
		if _, err := Parse([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}
