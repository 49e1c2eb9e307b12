package main

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	etcdSetup  = setup{store: "etcd", nodes: 3, ranges: 1}
	smallSetup = setup{store: "pontoon", nodes: 3, ranges: 1}
	largeSetup = setup{store: "pontoon", nodes: 12, ranges: 1}
)

// goodMatrix returns three rounds in which every goal is just reached.
func goodMatrix() matrix {
	m := matrix{}
	for range 3 {
		for _, w := range slices.Concat(scaleFamilies...) {
			peak := 2001 * max(1, w.goal)
			for s, rates := range map[setup]map[int]float64{
				etcdSetup:  {120: 500, 600: 1000, 2400: 800},
				smallSetup: {120: 1000, 600: 1500, 2400: 2000},
				largeSetup: {120: 901, 2400: peak, overloaded: 0.71 * peak},
			} {
				for callers, rate := range rates {
					m.add(cell{s, w.name, callers}, sample{perSecond: rate, usage: usage{1, 0.95, 0.5}})
				}
			}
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
	slower := func(s *sample) { s.perSecond *= 0.95 }
	for _, tc := range []struct {
		name   string
		cell   cell
		rounds int
		change func(*sample)
		want   string // in the output; "": the run passes
	}{
		{"one slow round", cell{largeSetup, "txn", 2400}, 1, slower, ""},
		{"two slow rounds", cell{largeSetup, "txn", 2400}, 2, slower, "missed"},
		{"few callers", cell{largeSetup, "tail", 120}, 2, slower, "missed"},
		{"overload", cell{largeSetup, "page", overloaded}, 2, slower, "missed"},
		{"a hot spot is not followed", cell{largeSetup, "moved", 2400}, 2, func(s *sample) { s.perSecond /= 2 }, "missed"},
		{"the baseline peaks earlier", cell{smallSetup, "put", 600}, 2, func(s *sample) { s.perSecond = 2100 }, "missed"},
		{"an outlier of the baseline", cell{smallSetup, "put", 600}, 1, func(s *sample) { s.perSecond = 9000 }, ""},
		{"idle nodes", cell{largeSetup, "put", 2400}, 3, func(s *sample) { s.mean = 0.3 }, ""},
		{"a gap in one round", cell{largeSetup, "watched", 2400}, 1, func(s *sample) { s.fault = "a gap" }, "a gap"},
		{"a gap below the peak", cell{smallSetup, "watched", 600}, 1, func(s *sample) { s.fault = "a gap" }, "a gap"},
		{"an election", cell{largeSetup, "put", overloaded}, 1, func(s *sample) { s.fault = "elections" }, "elections"},
	} {
		m := goodMatrix()
		for round := range tc.rounds {
			tc.change(&m[tc.cell][round])
		}
		var out strings.Builder
		err := judge(&out, newComparison(scaleOptions(t), m).figures(), false)
		if (err == nil) != (tc.want == "") || !strings.Contains(out.String(), tc.want) {
			t.Errorf("%s: %v, want %q in:\n%s", tc.name, err, tc.want, &out)
		}
	}
}

func TestSeparateVerdict(t *testing.T) {
	for third, passes := range map[sample]bool{{perSecond: 390}: true, {perSecond: 410}: false, {perSecond: 390, fault: "a gap"}: false} {
		c := newComparison(scaleOptions(t, "-nodes", "9", "-callers", "1500"), matrix{})
		c.samples.add(cell{c.largest(), "put", 1500}, sample{perSecond: 2100})
		for _, s := range c.separate() {
			c.samples.add(cell{s, "put", 1500}, combined([]sample{{perSecond: 300}, {perSecond: 300}, third}))
		}
		figures := c.figures()
		if err := judge(io.Discard, figures, false); (err == nil) != passes || len(figures) != 2 {
			t.Errorf("with %.0f puts/s and the fault %q: %d figures, %v", third.perSecond, third.fault, len(figures), err)
		}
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

func TestSaturatingCallers(t *testing.T) {
	c := newComparison(scaleOptions(t), goodMatrix())
	for s, want := range map[setup]int{etcdSetup: 600, smallSetup: 2400} {
		if got := c.saturating(s, "put"); got != want {
			t.Errorf("%v: %d callers, want %d", s, got, want)
		}
	}
}

// A measurement must see only the callers of its own phase, even if the previous one had more and slower requests.
func TestPhasesDoNotOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		traffic := newTraffic()
		defer traffic.stop()
		var inFlight atomic.Int64
		for _, callers := range []int{30, 3, 50} {
			traffic.begin(&phase{callers: callers, conns: []*clientv3.Client{nil}, request: func(*caller) error {
				n := inFlight.Add(1)
				defer inFlight.Add(-1)
				time.Sleep(time.Duration(n) * 100 * time.Millisecond)
				return nil
			}}, 0)
			if synctest.Wait(); inFlight.Load() != int64(callers) {
				t.Errorf("%d requests are in flight, want %d", inFlight.Load(), callers)
			}
		}
	})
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
		{[]*clientv3.Event{a10, b11, {Kv: kv("c", 11, 1)}, a13}, ""},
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
