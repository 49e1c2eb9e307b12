package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// watchCost measures what watchers cost a node: the memory of -size idle ones, and the slowdown of puts by one that has
// stopped reading or that replays history.
var watchCost = workload{splits: loadSplits, flags: []string{"--enable-pprof"}, run: func(b *bench) {
	b.idleWatchers()
	b.slowWatchers()
}}

func (b *bench) idleWatchers() {
	const perStream = 100
	ctx, cancel := context.WithCancel(b.ctx)
	defer cancel()
	streams, before := b.o.size/perStream, liveHeap(b.Nodes[0])
	parallel(16, streams, func(s int) {
		stream := must(pb.NewWatchClient(b.client(0).ActiveConnection()).Watch(ctx))
		for i := range perStream {
			watchOn(stream, &pb.WatchCreateRequest{Key: []byte(spreadKey(s*perStream+i, b.o.size))})
		}
	})
	b.report("heap per idle watcher", "B", (liveHeap(b.Nodes[0])-before)/float64(streams*perStream), 0)
}

// liveHeap returns the bytes on a node's heap after a garbage collection.
func liveHeap(n *proc.Node) float64 {
	fetch(n, "/debug/pprof/heap?gc=1")
	return metric(n, "go_memstats_heap_alloc_bytes")
}

// watchOn creates a watcher on a stream without events. Unlike clientv3, such a stream is read only by its caller.
func watchOn(stream pb.Watch_WatchClient, req *pb.WatchCreateRequest) {
	check(stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: req}}))
	if resp := must(stream.Recv()); !resp.Created || resp.Canceled {
		abort(fmt.Errorf("a watcher was rejected: %s", resp.CancelReason))
	}
}

func (b *bench) slowWatchers() {
	puts, cl := b.o.size, b.dial(0)
	defer func() { _ = cl.Close() }()
	put := func(i int) { must(b.client(i).Put(b.ctx, spreadKey(i, puts), loadValue)) }
	watch := func(ctx context.Context, from int64) pb.Watch_WatchClient {
		stream := must(pb.NewWatchClient(cl.ActiveConnection()).Watch(ctx))
		watchOn(stream, &pb.WatchCreateRequest{
			Key: []byte(loadPrefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(loadPrefix)), StartRevision: from,
		})
		return stream
	}
	b.load("put without watchers", 0, 400, puts, put)

	ctx, cancel := context.WithCancel(b.ctx)
	stalled := watch(ctx, 0)
	b.load("put under a stalled watcher", 0, 400, puts, put)
	b.report("until it has caught up", "ms", timed(func() { readEvents(stalled, puts) }), 0)
	cancel()

	var done atomic.Bool
	var wg sync.WaitGroup
	wg.Go(func() {
		for !done.Load() {
			ctx, cancel := context.WithCancel(b.ctx)
			readEvents(watch(ctx, 1), 2*puts)
			cancel()
		}
	})
	b.load("put while a watcher replays history", 0, 400, puts, put)
	done.Store(true)
	wg.Wait()
}

// readEvents reads n events of single puts, which must arrive in order.
func readEvents(stream pb.Watch_WatchClient, n int) {
	for last := int64(0); n > 0; {
		resp := must(stream.Recv())
		if resp.Canceled {
			abort(fmt.Errorf("a watcher was canceled: %s", resp.CancelReason))
		}
		for _, ev := range resp.Events {
			if ev.Kv.ModRevision <= last {
				abort(fmt.Errorf("revision %d came after %d", ev.Kv.ModRevision, last))
			}
			last = ev.Kv.ModRevision
			n--
		}
	}
}
