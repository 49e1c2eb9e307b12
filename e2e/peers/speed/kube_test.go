package main

import (
	"io"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// kubeHistory returns a response and an acknowledgment for each of some writes. Pod 0 is updated twice, pod 1 is
// replaced, and pod 2 comes and goes, so that it leaves no trace in the cache.
func kubeHistory(r *kubeResource) (responses []*clientv3.WatchResponse, acks []ack) {
	for n, w := range []struct {
		pod    int
		remove bool
	}{{0, false}, {1, true}, {2, false}, {2, true}, {1, false}, {0, false}} {
		revision, key := int64(10+2*n), []byte(r.key(w.pod)) // revisions may skip numbers
		e := &clientv3.Event{Kv: &mvccpb.KeyValue{Key: key, ModRevision: revision}}
		if previous := r.revisions[w.pod]; previous != 0 {
			e.PrevKv = &mvccpb.KeyValue{Key: key, ModRevision: previous}
		}
		if r.revisions[w.pod] = revision; w.remove {
			e.Type, r.revisions[w.pod] = clientv3.EventTypeDelete, 0
		}
		responses = append(responses, &clientv3.WatchResponse{Header: &etcdserverpb.ResponseHeader{}, Events: []*clientv3.Event{e}})
		acks = append(acks, ack{revision: revision})
	}
	return responses, acks
}

func TestWatchCacheChecks(t *testing.T) {
	type responses = []*clientv3.WatchResponse
	progress := func(revision int64) *clientv3.WatchResponse {
		return &clientv3.WatchResponse{Header: &etcdserverpb.ResponseHeader{Revision: revision}}
	}
	drop := func(from, to int) func(responses) responses {
		return func(all responses) responses { return slices.Delete(all, from, to) }
	}
	for _, tc := range []struct {
		name          string
		spoil         func(responses) responses
		acknowledged  bool
		events, cache string // parts of the errors
	}{
		{"complete", drop(0, 0), true, "", ""},
		{"progress between events", func(all responses) responses { return slices.Insert(all, 2, progress(13)) }, true, "", ""},
		{"first dropped", drop(0, 1), false, "prev_kv", ""},
		{"last dropped", drop(5, 6), true, "revision 20 is missing", "at revision 10, expected 20"},
		{"whole pod dropped", drop(2, 4), true, "revision 14 is missing", ""},
		{"repeated", func(all responses) responses { return append(all, all[5]) }, true, "arrived after", ""},
		{"early progress", func(all responses) responses { return slices.Insert(all, 2, progress(14)) }, true, "arrived after", ""},
		{"no prev_kv", func(all responses) responses { all[0].Events[0].PrevKv = nil; return all }, true, "prev_kv", ""},
	} {
		r := newKubeModel(1000, 3, 1).pods
		copy(r.revisions, []int64{5, 6, 0})
		c := newWatchCache(r, slices.Clone(r.revisions), 7)
		all, acks := kubeHistory(r)
		for _, resp := range append(tc.spoil(all), progress(30)) {
			c.apply(resp, time.Now())
		}
		if !tc.acknowledged {
			acks = nil
		}
		expect := func(err error, want string) {
			if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
				t.Errorf("%s: got %v, want %q", tc.name, err, want)
			}
		}
		expect(failure(c.verify(acks)), tc.events)
		expect(c.compare(), tc.cache)
	}
}

func TestKubeModel(t *testing.T) {
	for _, tc := range []struct {
		nodes, pods int
		perSecond   float64
	}{{1000, 30_000, 323}, {5000, 150_000, 1617}, {30_000, 300_000, 6400}, {100_000, 900_000, 15_833}} {
		m := newKubeModel(tc.nodes, 0, 1)
		if len(m.pods.revisions) != tc.pods || math.Round(m.perSecond()) != tc.perSecond {
			t.Errorf("%d nodes have %d pods and %.0f writes/s, want %+v", tc.nodes, len(m.pods.revisions), m.perSecond(), tc)
		}
		if last := tc.pods - 1; objectOf([]byte(m.pods.key(last))) != last || m.pods.key(last/20) >= m.pods.key(last/2) {
			t.Errorf("%d nodes: keys such as %s do not follow their numbers", tc.nodes, m.pods.key(last))
		}
	}
}

// TestSheet: a figure of one store is shown, and a failed check fails the run.
func TestSheet(t *testing.T) {
	s := &sheet{o: &options{}}
	etcd, pontoon := &turn{bench: &bench{o: s.o, store: "etcd"}, sheet: s}, &turn{bench: &bench{o: s.o, store: "pontoon"}, sheet: s}
	etcd.show("only etcd", "s", 1)
	etcd.showWithGoal("both", "s", 4, 1.2)
	pontoon.showWithGoal("both", "s", 2, 1.2)
	pontoon.show("only Pontoon", "s", 3)
	var out strings.Builder
	noError(t, judge(&out, s.figures, false))
	for _, row := range []string{"only etcd - 1 s -", "both 2 s 4 s 0.50", "only Pontoon 3 s - -"} {
		if !strings.Contains(strings.Join(strings.Fields(out.String()), " "), row) {
			t.Errorf("no row %q in:\n%s", row, &out)
		}
	}
	if pontoon.fail("a check", io.EOF); judge(io.Discard, s.figures, false) == nil {
		t.Error("a run with a failed check has passed")
	}
}
