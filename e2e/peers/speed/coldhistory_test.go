package main

import (
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestColdHistory(t *testing.T) {
	put := func(h *coldHistory, key string, revision int64, prev *mvccpb.KeyValue) {
		h.observe([]*clientv3.Event{{Kv: &mvccpb.KeyValue{Key: []byte(key), ModRevision: revision}, PrevKv: prev}}, nil)
	}
	loaded := &mvccpb.KeyValue{ModRevision: 3, Value: []byte("loaded")}
	for name, fault := range map[string]func(*coldHistory){
		"none":            func(*coldHistory) {},
		"missed event":    func(h *coldHistory) { h.acknowledged(8) },
		"reordered event": func(h *coldHistory) { put(h, coldKey(2), 6, loaded) },
		"stale prev_kv":   func(h *coldHistory) { put(h, coldKey(1), 8, loaded) },
		"missing prev_kv": func(h *coldHistory) { put(h, coldKey(2), 8, nil) },
		"wrong count":     func(h *coldHistory) { h.listed(keyCount{coldKey(4), 6, 7}) },
	} {
		h := newColdHistory(10, 5, func(int) string { return "loaded" })
		put(h, coldKey(1), 6, loaded)
		put(h, coldKey(5)+"+", 7, nil)
		h.acknowledged(7)
		h.listed(keyCount{coldKey(4), 7, 7})
		if fault(h); (h.verify() == nil) != (name == "none") {
			t.Errorf("%s: got %v", name, h.verify())
		}
	}
}
