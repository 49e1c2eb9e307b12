package main

import (
	"fmt"
	"math/rand/v2"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The wide workloads have wideKeys keys under one prefix, in wideSlots slots that ranges divide evenly.
const wideKeys, wideSlots = 20_000, 10_000

func wideKey(i int) string { return fmt.Sprintf("w/%04d/%d", i%wideSlots, i/wideSlots) }

func wideSplits(ranges int) string {
	return evenSplits(wideSlots, ranges, func(slot int) string { return fmt.Sprintf("w/%04d", slot) })
}

func (b *bench) fillWide() {
	b.fill(wideKeys, func(i int) clientv3.Op { // in key order, so that a transaction touches few ranges
		return clientv3.OpPut(wideKey(i/2+i%2*wideSlots), value(256))
	})
}

func (b *bench) putWide(i int) int64 {
	return must(b.client(i).Put(b.ctx, wideKey(rand.IntN(wideKeys)), value(256))).Header.Revision
}

// wide uses one prefix of 1,000 ranges, which is what 50 GB of pods or inodes come to.
var wide = workload{splits: wideSplits(1000), run: func(b *bench) {
	b.fillWide()
	cl := b.atLeader(1)
	b.load("put", 0.8, 100, 20_000, func(i int) { b.putWide(i) })
	b.latency("first page of 100", 1.5, 11, func(int) {
		must(cl.Get(b.ctx, "w/", clientv3.WithPrefix(), clientv3.WithLimit(100)))
	})
	events, cancel := b.watch(cl, "w/")
	defer cancel()
	b.watchedPuts(events, 1.5, 1.2)
	b.latency("put elsewhere, then a progress notification", 1.5, 21, func(int) {
		must(cl.Put(b.ctx, "a", "v"))
		for { // etcd ignores the request while a watcher lags
			check(cl.RequestProgress(b.ctx))
			select {
			case <-events:
				return
			case <-time.After(time.Second):
			}
		}
	})
	go func() { // ends with the watch
		for range events {
		}
	}()
	b.load("watched put", 0, 100, 20_000, func(i int) { b.putWide(i) })
}}

// watchedPuts reports the cost of single puts under a watch of the whole prefix.
func (b *bench) watchedPuts(events clientv3.WatchChan, latencyGoal, cpuGoal float64) {
	b.latency("put until its event", latencyGoal, 51, func(i int) { awaitEvent(events, b.putWide(i)) })
	const puts = 500
	cpu := b.cpu()
	for i := range puts {
		awaitEvent(events, b.putWide(i))
		time.Sleep(20 * time.Millisecond)
	}
	b.report("watched, 50 puts/s, CPU", "µs", (b.cpu()-cpu)/puts, cpuGoal)
}

// wider compares a watch of 10,000 ranges with one of 1,000.
func wider(o *options) ([]*figure, error) {
	return workload{run: func(b *bench) {
		b.fillWide()
		events, cancel := b.watch(b.atLeader(1), "w/")
		defer cancel()
		awaitEvent(events, b.putWide(0))
		time.Sleep(10 * time.Second) // the ranges go idle
		b.watchedPuts(events, 1.5, 1.5)
	}}.compare(o, side{"pontoon", wideSplits(10_000)}, side{"pontoon", wideSplits(1000)})
}
