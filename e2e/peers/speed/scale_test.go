package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

var (
	grownNine    = system{"pontoon", 9, grownLayout}
	tenantNine   = system{"pontoon", 9, tenantLayout}
	separateNine = system{"pontoon", 9, separateLayout}
	etcdNine     = system{"etcd", 9, separateLayout}
	oldNine      = system{"old", 9, grownLayout}

	putLoad = scaleLoads[0]
)

func resultsOf(t *testing.T, line string) *scaleResults {
	return &scaleResults{o: optionsOf(t, line), windows: map[cell][]window{}}
}

// addPuts adds a window of puts for each rate.
func (r *scaleResults) addPuts(s system, rates ...float64) {
	for _, rate := range rates {
		r.add(cell{s, putLoad, targetCallers}, window{perSecond: rate, cpu: 50, quota: 10, machine: 0.6, generator: 0.2})
	}
}

func TestLineups(t *testing.T) {
	for line, want := range map[string]string{
		"scale":                                    "[[9 nodes 9 nodes, spread 9 nodes, tenants 3x3 pontoon] [6 nodes 6 nodes, spread] [3 nodes] [3x3 etcd]]",
		"scale -only txn":                          "[[9 nodes, spread 3x3 pontoon] [6 nodes, spread] [3 nodes] [3x3 etcd]]",
		"scale -only put":                          "[[9 nodes 3x3 pontoon] [6 nodes] [3 nodes] [3x3 etcd]]",
		"scale -only put -skip-separate":           "[[9 nodes 6 nodes 3 nodes 3x3 etcd]]",
		"scale -only tenant-get -skip-etcd":        "[[9 nodes, tenants 3x3 pontoon]]",
		"scale -nodes 3,4 -old FILE":               "[[4 nodes 4 nodes, -old 4 nodes, spread 4 nodes, spread, -old 3 nodes 3 nodes, -old]]",
		"tune -nodes 3,6 -layout spread,reserved":  "[[6 nodes, spread 6 nodes, reserved 2x3 pontoon 3 nodes]]",
		"tune -old FILE -skip-separate -only put":  "[[9 nodes, spread 9 nodes, spread, -old]]",
		"tune -nodes 4 -only tenant-put -old FILE": "[]",
	} {
		if got := fmt.Sprint(optionsOf(t, line).lineups()); got != want {
			t.Errorf("%s: got %s, want %s", line, got, want)
		}
	}
}

func TestScaleVerdicts(t *testing.T) {
	for _, tc := range []struct {
		name   string
		system system
		rounds int // the windows to change
		change func(*window)
		want   string // in the error or the table; "": the run passes
	}{
		{"one slow window", grownNine, 1, func(w *window) { w.perSecond = 100 }, ""},
		{"two slow windows", grownNine, 2, func(w *window) { w.perSecond = 890 }, "shown: put@500: 9 nodes / 3x3 pontoon"},
		{"slow tenants", tenantNine, 2, func(w *window) { w.perSecond = 890 }, "shown: tenant-put@500: 9 nodes, tenants / 3x3 pontoon"},
		{"a fast etcd", etcdNine, 3, func(w *window) { w.perSecond = 460 }, "shown: put@500: 9 nodes / 3x3 etcd"},
		{"a regression", oldNine, 2, func(w *window) { w.perSecond = 1000 }, "shown: put@500: 9 nodes / 9 nodes, -old"},
		{"slow windows on a busy machine", grownNine, 2, func(w *window) { w.perSecond, w.machine = 100, 0.9 }, ""},
		{"an always busy machine", grownNine, 3, func(w *window) { w.machine = 0.81 }, "the machine was 81% busy"},
		{"a busy machine without quotas", grownNine, 3, func(w *window) { w.machine, w.quota = 1, 0 }, ""},
		{"the generator limits the control", separateNine, 3, func(w *window) { w.generator = 0.81 }, "the generator used 81%"},
		{"errors", grownNine, 3, func(w *window) { w.failed = 0.02 }, "2% of the requests failed"},
	} {
		r := resultsOf(t, "scale")
		for s, rate := range map[system]float64{grownNine: 901, oldNine: 901, separateNine: 1000, etcdNine: 450} {
			r.addPuts(s, rate, rate, rate)
		}
		r.addPuts(tenantNine, 1000, 1000, 1000)
		for i := range tc.rounds {
			tc.change(&r.windows[cell{tc.system, putLoad, targetCallers}][i])
		}
		var out strings.Builder
		err := judge(&out, r.figures(), false)
		fmt.Fprint(&out, err)
		if (err == nil) != (tc.want == "") || !strings.Contains(out.String(), tc.want) {
			t.Errorf("%s: want %q in:\n%s", tc.name, tc.want, &out)
		}
	}
}

// Txns are judged and drawn with the layout that is made by hand.
func TestSplitTxnsHaveGoalAndBar(t *testing.T) {
	txnLoad := scaleLoads[slices.IndexFunc(scaleLoads, func(l scaleLoad) bool { return l.txn })]
	spread := cell{system{"pontoon", 9, spreadLayout}, txnLoad, targetCallers}
	for rate, passes := range map[float64]bool{2050: false, 2150: true} {
		r := resultsOf(t, "scale")
		r.add(spread, window{perSecond: rate, quota: 10})
		r.add(cell{etcdNine, txnLoad, targetCallers}, window{perSecond: 3 * 700, quota: 10})
		if err := judge(&strings.Builder{}, r.figures(), false); (err == nil) != passes {
			t.Errorf("%.0f Txns per second, against 700 for one etcd cluster: %v", rate, err)
		}
		if point := r.chartPoint(spread); point == nil || point.Nodes != 9 {
			t.Errorf("their place in the chart is %+v", point)
		}
	}
}

func TestEveryLayoutHasTheSameKeysPerNode(t *testing.T) {
	for _, layout := range []string{grownLayout, spreadLayout, reservedLayout, tenantLayout, separateLayout} {
		keys := slices.Concat(system{"pontoon", 9, layout}.partKeys(100)...)
		if !slices.IsSorted(keys) || len(slices.Compact(keys)) != 900 {
			t.Errorf("%s: want 900 ascending keys, got %q", layout, keys)
		}
	}
}

func TestPlaceParts(t *testing.T) {
	const sequencer = 1
	for s, want := range map[system]string{
		{"pontoon", 4, spreadLayout}:   "[{[0 1 2] 0} {[1 2 3] 1} {[2 3 0] 2} {[3 0 1] 3}]",
		{"pontoon", 6, reservedLayout}: "[{[0 1 2] 0} {[0 1 2] 2} {[3 4 5] 3} {[3 4 5] 4} {[3 4 5] 5}]",
		tenantNine:                     "[{[0 1 2] 0} {[3 4 5] 3} {[6 7 8] 6}]",
	} {
		parts := s.placeParts(sequencer)
		if got := fmt.Sprint(parts); got != want || len(parts) != s.parts() {
			t.Errorf("%v: got %s, want the %d parts %s", s, got, s.parts(), want)
		}
	}
}

func TestDescribeLayout(t *testing.T) {
	rangeOf := func(start, end string, leader, follower uint64) *pontoonpb.RangeInfo {
		return &pontoonpb.RangeInfo{Leader: leader, Range: &pontoonpb.Descriptor{
			Start:    ids.UserKey([]byte(start)),
			End:      ids.UserKey([]byte(end)),
			Replicas: []*pontoonpb.ReplicaDescriptor{{Node: leader}, {Node: follower}},
		}}
	}
	ranges := []*pontoonpb.RangeInfo{rangeOf("", "b", 10, 20), rangeOf("b", "x", 20, 30), rangeOf("x", "z", 30, 10)}
	got := describeLayout(ranges, map[uint64]int{10: 0, 20: 1, 30: 2}, []string{"a", "b", "c", "d"})
	want := "ranges led/load led/load held: n1 1/25%/25%, n2 1/75%/100%, n3 0/0%/75%"
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
