package main

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// watchedDelete measures the time from a request that deletes -size keys of one range until all watchers have their
// previous values. The watchers have separate connections to one node, which lacks the range if any does.
var watchedDelete = workload{splits: "/deleted/1,/deleted/2", run: func(b *bench) {
	if b.store != "etcd" {
		b.command("balance", "pause", "--yes")
	}
	for i, c := range []struct {
		name     string
		watchers int
		nested   bool // each watcher has a span of its own
	}{{"one watcher", 1, false}, {"five watchers", 5, false}, {"five watchers of different spans", 5, true}} {
		prefix := fmt.Sprintf("/deleted/%d/keys/", i)
		valueOf := func(i int) string { return noise()[i*b.o.value%(len(noise())-b.o.value):][:b.o.value] }
		b.fill(b.o.size, func(i int) clientv3.Op { return clientv3.OpPut(fmt.Sprintf("%s%09d", prefix, i), valueOf(i)) })
		node, watches := b.nodeWithout(prefix), make([]clientv3.WatchChan, c.watchers)
		must(b.client(node).Get(b.ctx, prefix)) // a lagging member of etcd would also send the last puts
		for w := range watches {
			cl, watched := b.dial(node), prefix
			defer func() { _ = cl.Close() }()
			if c.nested {
				watched = prefix[:len(prefix)-w]
			}
			watches[w], _ = b.watch(cl, watched, clientv3.WithPrevKV())
		}
		time.Sleep(time.Second) // the stores flush the load
		cpu := b.cpu()
		b.reportAlways(c.name, "ms", timed(func() {
			must(b.client(node).Delete(b.ctx, prefix, clientv3.WithPrefix()))
			parallel(c.watchers, c.watchers, func(w int) { checkDeleted(next(watches[w]).Events, b.o.size, valueOf) })
		}), 2)
		b.report(c.name+", CPU", "ms", (b.cpu()-cpu)/1000, 0)
	}
}}

func checkDeleted(events []*clientv3.Event, keys int, valueOf func(int) string) {
	if len(events) != keys {
		abort(fmt.Errorf("a watcher got %d events, expected %d", len(events), keys))
	}
	for i, ev := range events {
		if string(ev.PrevKv.GetValue()) != valueOf(i) {
			abort(fmt.Errorf("the deletion of %s has a wrong prev_kv", ev.Kv.Key))
		}
	}
}

// nodeWithout returns a node that has no replica of a key, or a follower if every node has all keys.
func (b *bench) nodeWithout(key string) int {
	if b.store == "etcd" || !b.o.sharded() {
		return must(b.leader(b.ctx)) + 1
	}
	var replicas []uint64
	admin, at := pontoonpb.NewAdminClient(b.client(0).ActiveConnection()), ids.UserKey([]byte(key))
	for _, r := range must(admin.RangeList(b.ctx, &pontoonpb.RangeListRequest{UserOnly: true})).Ranges {
		if bytes.Compare(r.Range.Start, at) <= 0 && bytes.Compare(at, r.Range.End) < 0 {
			for _, replica := range r.Range.Replicas {
				replicas = append(replicas, replica.Node)
			}
		}
	}
	for i, n := range b.Nodes {
		if len(replicas) > 0 && !slices.Contains(replicas, must(b.client(i).Status(b.ctx, n.Client)).Header.MemberId) {
			return i
		}
	}
	abort(errors.New("failed to find a node without a replica of " + key))
	return 0
}
