package main

import (
	"io"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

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
