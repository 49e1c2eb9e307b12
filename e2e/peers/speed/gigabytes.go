package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// gigabytes loads each store once with -size keys, and then measures requests for random ones among them.
func gigabytes(o *options) ([]*figure, error) {
	s := o.newSheet()
	for _, store := range o.stores() {
		t := s.startTurn(store)
		t.show("load", "s", timed(t.loadAscending)/1000)
		t.awaitRest()
		t.show("after the load: keys and values", "MB", float64(o.size*(len(loadKey(0))+o.value))/1e6)
		t.showSize("after the load")
		for range o.rounds {
			t.measureRequests()
		}
		t.Stop()
	}
	return s.figures, nil
}

// Loaders send Txns of at most loadBatchBytes, which is well below the request limit.
const loaders, loadBatchBytes = 8, 512 << 10

// batchOf returns the number of values of a size that one Txn loads.
func batchOf(bytes int) int { return min(fillBatch, max(1, loadBatchBytes/(bytes+100))) }

func (t *turn) loadAscending() {
	batch := batchOf(t.o.value)
	batches := (t.o.size + batch - 1) / batch
	parallel(loaders, batches, func(n int) {
		if n%max(1, batches/10) == 0 {
			t.logf("loaded %d of %d keys", n*batch, t.o.size)
		}
		var ops []clientv3.Op
		for i := n * batch; i < min(t.o.size, (n+1)*batch); i++ {
			ops = append(ops, clientv3.OpPut(loadKey(i), value(t.o.value)))
		}
		t.retry("load keys", func(ctx context.Context) error { return failure(t.client(n).Txn(ctx).Then(ops...).Commit()) })
	})
}

// measureRequests measures each kind of request once. Writes keep the size of the values, and so that of the store.
func (t *turn) measureRequests() {
	key := func() string { return loadKey(rand.IntN(t.o.size)) }
	put := func(cl *clientv3.Client) { must(cl.Put(t.ctx, key(), value(t.o.value))) }
	get := func(cl *clientv3.Client) {
		if k := key(); len(must(cl.Get(t.ctx, k)).Kvs) != 1 {
			abort(fmt.Errorf("%s was loaded, and is missing", k))
		}
	}
	txn := func(cl *clientv3.Client) {
		keys := distinct(2, key)
		if !must(cl.Txn(t.ctx).If(clientv3.Compare(clientv3.Version(keys[0]), ">", 0)).
			Then(clientv3.OpPut(keys[0], value(t.o.value)), clientv3.OpPut(keys[1], value(t.o.value))).Commit()).Succeeded {
			abort(fmt.Errorf("%s was loaded, and is missing", keys[0]))
		}
	}
	for _, w := range []struct {
		name              string
		callers, watchers int
		request           func(*clientv3.Client)
	}{
		{"get", 64, 0, get}, {"put", 16, 0, put}, {"put", 64, 0, put},
		{"put with three watchers", 64, kubeWatchers, put}, {"Txn of two distant keys", 16, 0, txn},
	} {
		t.callFor(t.o.warm, w.callers, w.request)
		t.show(fmt.Sprintf("%s, %d callers", w.name, w.callers), "/s", t.watchedRate(w.callers, w.watchers, w.request))
	}
}

// callFor repeats a request with a number of callers, and returns how many requests they have made.
func (t *turn) callFor(d time.Duration, callers int, request func(*clientv3.Client)) int64 {
	var done atomic.Int64
	end := time.Now().Add(d)
	parallel(callers, callers, func(i int) {
		for ; time.Now().Before(end); done.Add(1) {
			request(t.client(i))
		}
	})
	return done.Load()
}

// watchedRate returns the requests per second, counting the time until each watcher has an event for each of them.
func (t *turn) watchedRate(callers, watchers int, request func(*clientv3.Client)) float64 {
	var wg sync.WaitGroup
	defer wg.Wait()
	received := make([]atomic.Int64, watchers)
	for i := range received {
		cl := t.dial(i)
		defer func() { _ = cl.Close() }() // which ends the watch
		events, stop := t.watch(cl, loadPrefix, clientv3.WithPrevKV())
		defer stop()
		wg.Go(func() {
			for resp := range events {
				received[i].Add(int64(len(resp.Events)))
			}
		})
	}
	began := time.Now()
	done := t.callFor(t.o.duration(6*time.Second), callers, request)
	for i := range received {
		if !await(time.Minute, func() bool { return received[i].Load() == done }) {
			abort(fmt.Errorf("a watcher has received %d events for %d puts", received[i].Load(), done))
		}
	}
	return float64(done) / time.Since(began).Seconds()
}
