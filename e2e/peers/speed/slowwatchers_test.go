package main

import (
	"cmp"
	"hash/crc32"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestMirrorFindsFaults(t *testing.T) {
	type responses = []*etcdserverpb.WatchResponse
	type list = []*mvccpb.KeyValue
	put := func(key, value string, revision int64, prev *mvccpb.KeyValue) *mvccpb.Event {
		return &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: []byte(key), Value: []byte(value), ModRevision: revision}, PrevKv: prev}
	}
	of := func(events ...*mvccpb.Event) *etcdserverpb.WatchResponse {
		return &etcdserverpb.WatchResponse{Events: events}
	}
	a, b := put("a", "old", 2, nil), put("b", "old", 2, nil)
	update := put("a", "new", 3, a.Kv)
	deletion := put("b", "", 4, b.Kv)
	deletion.Type = clientv3.EventTypeDelete
	otherA := put("a", "other", 2, nil)
	sum := func(value string) uint32 { return crc32.ChecksumIEEE([]byte(value)) }
	// Concurrent writes are acknowledged in any order.
	written := []change{{3, "a", false, sum("new")}, {2, "a", false, sum("old")}, {2, "b", false, sum("old")}, {4, "b", true, 0}}
	correct, final := responses{of(a, b), of(update, deletion)}, list{update.Kv}

	for _, tc := range []struct {
		name      string
		responses responses
		list      list
		fault     string
	}{
		{"correct", correct, final, ""},
		{"canceled", responses{of(a, b), {Canceled: true, CompactRevision: 4}}, final, "canceled"},
		{"repeated revision", responses{of(a, b), of(update), of(update)}, final, "follows revision 3"},
		{"split revision", responses{of(a), of(b)}, final, "follows revision 2"},
		{"reordered", responses{of(a, b, deletion, update)}, final, "follows revision 4"},
		{"missing prev_kv", responses{of(a, b, put("a", "new", 3, nil))}, final, "wrong prev_kv"},
		{"wrong previous value", responses{of(a, b, put("a", "new", 3, otherA.Kv))}, final, "wrong prev_kv"},
		{"gap", responses{of(a, b, deletion)}, final, "got the event"},
		{"wrong value", responses{of(otherA, b)}, final, "got the event"},
		{"missing end", responses{of(a, b, update)}, final, "got 3 events"},
		{"stale list", correct, list{a.Kv}, "another version"},
		{"short list", correct, nil, "the list has 0"},
	} {
		m := mirror{keys: map[string]*mvccpb.KeyValue{}}
		var err error
		for _, resp := range tc.responses {
			err = cmp.Or(err, m.apply(resp))
		}
		err = cmp.Or(err, m.compare(written, tc.list))
		if err == nil && tc.fault != "" {
			t.Errorf("%s: passes", tc.name)
		}
		if err != nil && (tc.fault == "" || !strings.Contains(err.Error(), tc.fault)) {
			t.Errorf("%s: got %v, want %q", tc.name, err, tc.fault)
		}
	}
}
