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

// gigabytes loads each store once with -size keys, ages it with overwrites, and then measures requests for random keys.
func gigabytes(o *options) ([]*figure, error) {
	if err := o.checkOnly("watched", "reads", "writes", "cycle"); err != nil {
		return nil, err
	}
	s := o.newSheet()
	for _, store := range o.stores() {
		t := s.startTurn(store)
		t.show("load", "keys/s", float64(o.size)/timed(t.loadAscending)*1000)
		t.awaitRest()
		t.show("keys and values", "MB", float64(o.size*(len(loadKey(0))+o.value))/1e6)
		t.showSize("after the load")
		t.measureCycles()
		if o.selected("watched") {
			rate := t.watchedRate(o.duration(time.Minute), cycleCallers, kubeWatchers, t.putRandomKey)
			t.show("put with three watchers, after the cycle", "/s", rate)
		}
		t.awaitIdle()
		t.showDiskUse("at rest")
		for range o.rounds {
			t.measureRequests()
		}
		t.Stop()
	}
	return s.figures, nil
}

// randomNoise does not compress.
var randomNoise = sync.OnceValue(func() string {
	b := make([]byte, 32<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b) // it never fails
	return string(b)
})

// nextValue returns a value of -value bytes.
func (t *turn) nextValue() string {
	if !t.o.randomValues {
		return value(t.o.value)
	}
	return randomValue(t.o.value)
}

func randomValue(n int) string { return randomNoise()[rand.IntN(len(randomNoise())-n):][:n] }

func (t *turn) randomKey() string { return loadKey(rand.IntN(t.o.size)) }

func (t *turn) putRandomKey(cl *clientv3.Client) { must(cl.Put(t.ctx, t.randomKey(), t.nextValue())) }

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
			ops = append(ops, clientv3.OpPut(loadKey(i), t.nextValue()))
		}
		t.retry("load keys", func(ctx context.Context) error { return failure(t.client(n).Txn(ctx).Then(ops...).Commit()) })
	})
}

// keysPerPage is the page size of kube-apiserver's lists.
const keysPerPage = 500

// measureRequests measures each kind of request once. Writes keep the size of the values, and so that of the store.
func (t *turn) measureRequests() {
	get := func(cl *clientv3.Client) {
		if k := t.randomKey(); len(must(cl.Get(t.ctx, k)).Kvs) != 1 {
			abort(fmt.Errorf("%s was loaded, and is missing", k))
		}
	}
	pageKeys := min(keysPerPage, t.o.size)
	page := func(cl *clientv3.Client) {
		from := rand.IntN(t.o.size - pageKeys + 1)
		last := loadKey(from + pageKeys - 1)
		if got := len(must(cl.Get(t.ctx, loadKey(from), clientv3.WithRange(last+"\x00"))).Kvs); got != pageKeys {
			abort(fmt.Errorf("the page from %s has %d keys, expected %d", loadKey(from), got, pageKeys))
		}
	}
	txn := func(cl *clientv3.Client) {
		keys := distinct(2, t.randomKey)
		if !must(cl.Txn(t.ctx).If(clientv3.Compare(clientv3.Version(keys[0]), ">", 0)).
			Then(clientv3.OpPut(keys[0], t.nextValue()), clientv3.OpPut(keys[1], t.nextValue())).Commit()).Succeeded {
			abort(fmt.Errorf("%s was loaded, and is missing", keys[0]))
		}
	}
	for _, w := range []struct {
		workload, name string
		callers        int
		request        func(*clientv3.Client)
	}{
		{"reads", "get", 64, get},
		{"reads", "page of 500 keys", 3, page},
		{"writes", "put", 1, t.putRandomKey},
		{"writes", "put", 16, t.putRandomKey},
		{"writes", "Txn of two distant keys", 16, txn},
	} {
		if !t.o.selected(w.workload) {
			continue
		}
		t.callFor(t.o.warm, w.callers, w.request)
		rate := t.watchedRate(t.o.duration(6*time.Second), w.callers, 0, w.request)
		t.show(fmt.Sprintf("%s, %d callers", w.name, w.callers), "/s", rate)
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
func (t *turn) watchedRate(d time.Duration, callers, watchers int, request func(*clientv3.Client)) float64 {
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
	done := t.callFor(d, callers, request)
	for i := range received {
		if !await(time.Minute, func() bool { return received[i].Load() == done }) {
			abort(fmt.Errorf("a watcher has received %d events for %d puts", received[i].Load(), done))
		}
	}
	return float64(done) / time.Since(began).Seconds()
}
