package main

import (
	"errors"
	"io"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestTrendVerdicts(t *testing.T) {
	for _, tc := range []struct {
		name string
		at   func(i int) int
		flat bool
	}{
		{"warm-up", func(i int) int { return 1 + min(i, 30) }, true},
		{"waves", func(i int) int { return 100 + 20*(i%10) }, true},
		{"slow leak", func(i int) int { return 400 + i }, false},
		{"step in the middle", func(i int) int { return 100 + 20*(i/60) }, false},
		{"missing metric", func(int) int { return 0 }, false},
	} {
		var use trends
		for i := range 120 {
			use.add("node", "goroutines", "", float64(tc.at(i)))
		}
		if err := judge(io.Discard, use.figures(), false); (err == nil) != tc.flat {
			t.Errorf("%s: %v", tc.name, err)
		}
	}
}

func TestIdleWorkersDoNotCount(t *testing.T) {
	const worker = "#\t0x2\trouter/grpcserver.(*Server).run.func1+0x10\tserver.go:258\n\n"
	profile := "goroutine profile: total 81\n78 @ 0x2\n" + worker + "3 @ 0x1 0x2\n#\t0x1\trouter.handler+0x10\tkv.go:1\n" + worker
	if got := countGoroutines([]byte(profile)); got != 3 {
		t.Errorf("got %v goroutines, want 3", got)
	}
}

func TestOneFailedCheckFailsTheSoak(t *testing.T) {
	var checks tally
	checks.add("tenants", errors.New("a planted failure"))
	for range 100 {
		checks.add("tenants", nil)
	}
	if judge(io.Discard, checks.figures, true) == nil {
		t.Error("the run passes")
	}
}

func TestTenantChecksEvents(t *testing.T) {
	put := func(key, value string, revision int64, prev *mvccpb.KeyValue) *clientv3.Event {
		return &clientv3.Event{Kv: &mvccpb.KeyValue{Key: []byte(key), Value: []byte(value), ModRevision: revision}, PrevKv: prev}
	}
	a, b := put("a", "old", 1, nil), put("b", "new", 2, nil)
	update := put("a", "new", 3, a.Kv)
	for name, events := range map[string][]*clientv3.Event{
		"correct":     {a, b, update},
		"gap":         {a, update},
		"reordered":   {b, a, update},
		"duplicate":   {a, b, b, update},
		"wrong value": {a, b, put("a", "other", 3, a.Kv)},
		"extra key":   {a, b, update, put("c", "new", 4, nil)},
	} {
		responses := make(chan clientv3.WatchResponse, 1)
		responses <- clientv3.WatchResponse{Events: events}
		close(responses)
		tenant := &agingTenant{
			events: responses, expected: 3, written: map[string]string{"a": "new", "b": "new"}, watched: map[string]*mvccpb.KeyValue{},
		}
		if err := tenant.checkEvents(t.Context()); (err == nil) != (name == "correct") {
			t.Errorf("%s: %v", name, err)
		}
	}
}
