package main

import (
	"encoding/xml"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// goodMatrix returns three rounds in which every goal is just reached.
func goodMatrix() matrix {
	m := matrix{}
	for _, s := range []setup{{"etcd", 3}, {"pontoon", 3}, {"pontoon", 6}, {"pontoon", 12}} {
		m[s] = map[string][]sample{}
		for _, w := range scaleWorks {
			r := sample{perSecond: 1000, usage: usage{1, 0.95, 0.5}}
			if s.store == "pontoon" && w.goals != nil {
				r.perSecond = 1001 * w.goals[s.nodes]
			}
			m[s][w.name] = []sample{r, r, r}
		}
	}
	return m
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func scaleOptions(t *testing.T, args ...string) *options {
	o, err := parseFlags(mode{name: "scale", rounds: 3}, args)
	noError(t, err)
	return o
}

// TestScaleVerdicts changes the samples of one cluster and workload in a matrix that reaches all goals.
func TestScaleVerdicts(t *testing.T) {
	etcd, large := setup{"etcd", 3}, setup{"pontoon", 12}
	for _, tc := range []struct {
		name   string
		setup  setup
		work   string
		rounds int
		change func(*sample)
		want   string // in the output; "": the run passes
	}{
		{"one slow round", large, "txn", 1, func(s *sample) { s.perSecond /= 2 }, ""},
		{"two slow rounds", large, "txn", 2, func(s *sample) { s.perSecond /= 2 }, "missed"},
		{"rising keys slow down", large, "tail", 3, func(s *sample) { s.perSecond = 890 }, "missed"},
		{"idle nodes", large, "put", 2, func(s *sample) { s.mean = 0.8 }, "idle CPU"},
		{"full machine", large, "put", 2, func(s *sample) { s.mean, s.machine = 0.8, 0.99 }, "-quota 7"},
		{"one leader of rising keys", large, "tail", 3, func(s *sample) { s.mean = 0.3 }, ""},
		{"idle leader of rising keys", large, "tail", 3, func(s *sample) { s.busiest = 0.8 }, "busiest node"},
		{"idle etcd", etcd, "get", 3, func(s *sample) { s.busiest = 0.8 }, "etcd on 3 nodes"},
		{"a gap in one round", large, "watched", 1, func(s *sample) { s.fault = "a gap" }, "a gap"},
	} {
		m := goodMatrix()
		for round := range tc.rounds {
			tc.change(&m[tc.setup][tc.work][round])
		}
		var out strings.Builder
		err := judge(&out, m.figures(scaleOptions(t)), false)
		if (err == nil) != (tc.want == "") || !strings.Contains(out.String(), tc.want) {
			t.Errorf("%s: %v, want %q in:\n%s", tc.name, err, tc.want, &out)
		}
	}
}

func TestChartFromSavedFigures(t *testing.T) {
	saved, drawn := filepath.Join(t.TempDir(), "scale.json"), filepath.Join(t.TempDir(), "scale.svg")
	o, m := scaleOptions(t, "-json", saved), goodMatrix()
	m[setup{"pontoon", 12}]["put"][0].fault = "requests failed"
	noError(t, o.write(m.figures(o)))
	if err := run([]string{"scale", "-from", saved, "-svg", drawn}); err == nil {
		t.Error("a saved figure that does not count passes")
	}
	var image struct {
		Bars  []struct{} `xml:"rect"`
		Texts []string   `xml:"text"`
	}
	text, err := os.ReadFile(drawn)
	noError(t, err)
	noError(t, xml.Unmarshal(text, &image))
	if texts := strings.Join(image.Texts, "|"); len(image.Bars) != 4*len(scaleWorks) || !strings.Contains(texts, "|1.7|3|3.0|6|5.0*|12|") {
		t.Errorf("the chart has %d bars, and the texts %s", len(image.Bars), texts)
	}
}

func TestCgroups(t *testing.T) {
	for _, tc := range []struct {
		file, text string // that the kernel provides
		percent    float64
		want       map[string]string // nil: an error
	}{
		{"cgroup.subtree_control", "cpuset cpu io", 10, map[string]string{"pontoon-speed-7/cpu.max": "1000 10000"}},
		{"cgroup.subtree_control", "cpu", 8, map[string]string{"pontoon-speed-7/cpu.max": "1000 12500"}},
		{"cgroup.subtree_control", "cpuset io", 10, nil},
		{"cpu/cpu.cfs_quota_us", "-1", 25, map[string]string{
			"cpu/pontoon-speed-7/cpu.cfs_quota_us": "2500", "cpu/pontoon-speed-7/cpu.cfs_period_us": "10000",
			"cpu/pontoon-speed-7/cgroup.procs": "7",
		}},
		{"memory/tasks", "", 10, nil},
	} {
		mount := t.TempDir()
		noError(t, os.MkdirAll(filepath.Dir(filepath.Join(mount, tc.file)), 0o700))
		noError(t, os.WriteFile(filepath.Join(mount, tc.file), []byte(tc.text), 0o600))
		h, err := findCgroups(mount)
		if err == nil {
			err = h.limit(7, tc.percent)
		}
		if (err != nil) != (tc.want == nil) {
			t.Errorf("%s with %q: %v", tc.file, tc.text, err)
		}
		for file, want := range tc.want {
			if got, _ := os.ReadFile(filepath.Join(mount, file)); string(got) != want {
				t.Errorf("%s is %q, want %q", file, got, want)
			}
		}
	}
}

func TestSettling(t *testing.T) {
	var s settling
	for _, step := range []struct {
		at     time.Duration
		spread bool
		led    []int
		want   bool
	}{
		{0, false, []int{18, 18, 18}, false},
		{5, false, []int{18, 18, 18}, false}, // they are about to be colocated
		{6, false, []int{54, 0, 0}, false},
		{14, true, []int{54, 0, 0}, false},
		{19, true, []int{54, 0, 0}, false}, // they are too new to move
		{20, true, []int{19, 17, 18}, false},
		{22, true, []int{18, 18, 18}, true},
	} {
		if got := s.settled(step.at*time.Second, step.spread, step.led); got != step.want {
			t.Errorf("%+v: settled is %v", step, got)
		}
	}
}

func TestWatcherChecks(t *testing.T) {
	kv := func(key string, revision, version int64) *mvccpb.KeyValue {
		return &mvccpb.KeyValue{Key: []byte(key), ModRevision: revision, Version: version, Value: []byte(loadValue)}
	}
	a10 := &clientv3.Event{Kv: kv("a", 10, 2), PrevKv: kv("a", 5, 1)}
	b11 := &clientv3.Event{Kv: kv("b", 11, 1)}
	a13 := &clientv3.Event{Kv: kv("a", 13, 3), PrevKv: a10.Kv}
	acks := []ack{{revision: 5}, {revision: 10}, {revision: 11}, {revision: 13}}
	for _, tc := range []struct {
		events []*clientv3.Event
		want   string // in the output; "": all is well
	}{
		{[]*clientv3.Event{a10, b11, a13}, ""},
		{[]*clientv3.Event{a10, b11}, "1 events had not arrived"},
		{[]*clientv3.Event{a10, a13}, "revision 11 is missing"},
		{[]*clientv3.Event{b11, a13}, "not its last event"},
		{[]*clientv3.Event{b11, a10, a13}, "10 arrived after 11"},
		{[]*clientv3.Event{a10, b11, b11, a13}, "11 arrived after 11"},
		{[]*clientv3.Event{{Kv: a10.Kv}, b11, a13}, "no prev_kv"},
		{[]*clientv3.Event{a10, b11, {Kv: a13.Kv, PrevKv: a10.PrevKv}}, "wrong prev_kv"},
	} {
		w := &watcher{from: 10, last: map[string]int64{}, stop: func() {}}
		w.receive(tc.events, time.Now())
		f := completeness([]*watcher{w}, acks)
		if err := judge(io.Discard, []*figure{f}, true); (err == nil) != (tc.want == "") || !strings.Contains(f.Invalid, tc.want) {
			t.Errorf("got %q and %v, want %q", f.Invalid, err, tc.want)
		}
	}
}
