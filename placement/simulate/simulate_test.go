package simulate

import (
	"encoding/json"
	"flag"
	"io"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

var bigFlag = flag.Bool("simulate.big", false, "run the scenario with a thousand nodes and a million ranges (minutes, 2 GiB)")

func TestScenarios(t *testing.T) {
	longtest.Skip(t)
	for _, name := range Names() {
		t.Run(name, func(t *testing.T) {
			if name == "thousand-nodes" && !*bigFlag {
				t.Skip("-simulate.big runs it")
			}
			s, err := Named(name)
			if err != nil {
				t.Fatal(err)
			}
			r := run(t, s)
			for _, f := range r.Findings {
				if !f.OK {
					t.Error(f.What)
				}
			}
			if err := r.Print(io.Discard); err != nil {
				t.Error(err)
			}
			if t.Failed() || testing.Verbose() {
				_ = r.Print(t.Output())
			}
		})
	}
}

func run(t *testing.T, s *Scenario) *Result {
	t.Helper()
	r, err := Run(t.Context(), s)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func parse(t *testing.T, text string) *Scenario {
	t.Helper()
	s, err := Parse([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// TestQuorums: a range that loses two nodes of three at once could not be saved. Two ranges could have been:
// one had hours to replace the first node, the other had two replicas in one zone of three.
func TestQuorums(t *testing.T) {
	const cluster = "nodes: [{count: 6, labels: [{name: zone, values: [a, b, c]}]}]\nranges: {count: 100, size: 1MiB}\n"
	for _, tc := range []struct {
		name, text string
		lost, ok   bool
	}{
		{"two at once", cluster + "events: [{at: 1m, lose: {nodes: 2, for: 1h}}]\nseed: 3", true, true},
		{"one by one", cluster + "events: [{at: 1m, lose: {nodes: 1}}, {at: 2h, lose: {nodes: 1}}]", false, true},
		{"nobody repairs", cluster + "settings: {paused: [repair]}\nevents: [{at: 1m, lose: {nodes: 1, where: {zone: a}}}, {at: 2h, lose: {where: {zone: b}}}]", true, false},
		{"a zone", cluster + "events: [{at: 1m, lose: {where: {zone: a}, for: 1h}}]", false, true},
		{"a zone, but nobody spreads", cluster + "settings: {splitSize: 64MiB, spreadBy: [rack]}\nevents: [{at: 10m, add: {count: 3, labels: [{name: zone, values: [a]}]}}, {at: 1h, lose: {where: {zone: a}, for: 1h}}]", true, false},
	} {
		r := run(t, parse(t, tc.text))
		if lost := r.LostQuorum > 0; lost != tc.lost || r.LostForNothing == 0 != tc.ok {
			t.Errorf("%s: %d ranges lost their quorum, %d of them without a cause", tc.name, r.LostQuorum, r.LostForNothing)
		}
	}
}

// TestSameSeed runs scenarios twice.
func TestSameSeed(t *testing.T) {
	for _, text := range []string{`
nodes: [{count: 5}, {count: 3, empty: true}]
ranges: {count: 200, size: 1MiB-90MiB, writes: 0-100, drift: 1%}
stopAfter: 1h
events:
  - {at: 5m, drain: {nodes: 1, for: 10m}}
  - {at: 20m, lose: {nodes: 1, for: 10m}}`, `
nodes: [{count: 5, cpus: 1}]
data: [{directories: 20, size: 50MiB-200MiB, valueSize: 200, writes: 0-100, reads: 500}]
workload: [{every: 1m, random: true, for: 1m-5m, directories: 2, reads: 20000}]
compactEvery: 5m
duration: 20m`,
	} {
		testSameSeed(t, text)
	}
}

func testSameSeed(t *testing.T, text string) {
	var texts [2]string
	for i := range texts {
		r := run(t, parse(t, text))
		r.SlowestPlan, r.DirectoryBytes = 0, 0
		raw, err := json.Marshal(r)
		if err != nil {
			t.Fatal(err)
		}
		texts[i] = string(raw)
	}
	if texts[0] != texts[1] {
		t.Errorf("the same seed gave\n%s\nand\n%s", texts[0], texts[1])
	}
}

func TestParse(t *testing.T) {
	const good = "nodes: [{count: 3}]\nranges: {count: 1}\n"
	for text, want := range map[string]string{
		"ranges: {count: 1}":                        "no initial nodes",
		"nodes: [{count: 3}]":                       "ranges: count is required",
		good + "events: [{at: 1m}]":                 "event 1 requires one of",
		good + "settings: {leaders: all}":           "expected gathered, spread or auto",
		good + "settings: {paused: [sleep]}":        `unknown scheduler "sleep"`,
		good + "bandwidth: 3 apples":                "invalid amount",
		good + "stopAfter: soon":                    "invalid duration",
		good + "planEvery: 1ms":                     "at least 1s",
		good + "expect: {ranges: 3-1}":              "lower bound exceeds",
		good + "rules: [{replicas: 10}]":            "expected 1 to 9",
		good + "events: [{rules: [{forbid: [a]}]}]": "expected NAME=VALUE",
		good + "prefixes: {/a/: 1}":                 "fewer than 1 in total",
		good + "event: []":                          "event",
		"nodes: [{count: 3, empty: true}]\nseed: 1": "no initial nodes",
	} {
		if _, err := Parse([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}
