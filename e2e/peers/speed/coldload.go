package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	coldPrefix   = "c/" // of coldKey
	coldPageKeys = 500
)

// coldLoad is the mixed workload of the mode cold.
type coldLoad struct {
	run      *coldRun
	history  *coldHistory
	restarts atomic.Int32 // odd while a node restarts
	// stop ends the requests, and waits for their events.
	stop func()

	mu              sync.Mutex
	took            map[string][]float64 // ms, by kind of request
	failed, excused int
}

// startLoad starts a watcher, -clients that get and as many that update, one that lists, and one that changes the count.
func (r *coldRun) startLoad() *coldLoad {
	l := &coldLoad{run: r, history: newColdHistory(r.keys, r.loadedAt, r.loadedValue), took: map[string][]float64{}}
	events, unwatch := r.watch(r.client(1), coldPrefix, clientv3.WithPrevKV(), clientv3.WithRev(r.loadedAt+1))
	var watcher, clients sync.WaitGroup
	watcher.Go(func() {
		for resp := range events {
			l.history.observe(resp.Events, resp.Err())
		}
	})
	var stopped atomic.Bool
	repeat := func(pause time.Duration, f func()) {
		clients.Go(func() {
			for ; !stopped.Load(); time.Sleep(pause) {
				f()
			}
		})
	}
	for range r.o.clients {
		repeat(0, func() { l.do("get", clientv3.OpGet(l.anyKey())) })
		repeat(0, func() { l.do("update", clientv3.OpPut(l.anyKey(), value(r.o.value))) })
	}
	repeat(time.Second, l.list)
	var created []string
	repeat(20*time.Millisecond, func() {
		if len(created) > 0 && rand.IntN(3) == 0 {
			l.do("delete", clientv3.OpDelete(created[0]))
			created = created[1:]
			return
		}
		created = append(created, l.anyKey()+"+")
		l.do("create", clientv3.OpPut(created[len(created)-1], value(r.o.value)))
	})
	l.stop = func() {
		stopped.Store(true)
		clients.Wait()
		last := must(r.client(0).Put(r.ctx, l.anyKey(), value(r.o.value))).Header.Revision
		l.history.acknowledged(last)
		r.report("lag of the watcher at the end", "ms", timed(func() {
			await(time.Minute, func() bool { seen, _ := l.history.progress(); return seen >= last })
		}), 0)
		unwatch()
		watcher.Wait()
	}
	return l
}

// takeLatencies returns the latencies since the previous call.
func (l *coldLoad) takeLatencies() map[string][]float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	took := l.took
	l.took = map[string][]float64{}
	return took
}

func (l *coldLoad) anyKey() string { return coldKey(rand.IntN(l.run.keys)) }

// list reads ten pages at one revision, from a random key on.
func (l *coldLoad) list() {
	from, revision := l.anyKey(), int64(0)
	for range 10 {
		page := l.do("page", clientv3.OpGet(from, clientv3.WithRange(clientv3.GetPrefixRangeEnd(coldPrefix)),
			clientv3.WithLimit(coldPageKeys), clientv3.WithRev(revision))).Get()
		if page == nil {
			return
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		if l.history.listed(keyCount{from, revision, page.Count}); !page.More {
			return
		}
		from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
}

// do sends a request through a node that does not restart. The response is empty if it fails.
func (l *coldLoad) do(kind string, op clientv3.Op) (resp clientv3.OpResponse) {
	l.measure(kind, func(ctx context.Context) (err error) {
		resp, err = l.run.client(rand.IntN(coldReplicas-1)).Do(ctx, op)
		return err
	})
	switch get := resp.Get(); {
	case resp.Put() != nil:
		l.history.acknowledged(resp.Put().Header.Revision)
	case resp.Del() != nil && resp.Del().Deleted > 0:
		l.history.acknowledged(resp.Del().Header.Revision)
	case get != nil && (get.Count == 0 || int64(len(get.Kvs)) != min(get.Count, coldPageKeys)):
		abort(fmt.Errorf("a %s at %q returned %d of %d keys", kind, op.KeyBytes(), len(get.Kvs), get.Count))
	}
	return resp
}

// measure records the latency or the error of a request.
func (l *coldLoad) measure(kind string, request func(context.Context) error) {
	ctx, cancel := context.WithTimeout(l.run.ctx, 30*time.Second)
	defer cancel()
	var err error
	restarts := l.restarts.Load()
	ms := timed(func() { err = request(ctx) })
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case err == nil:
		l.took[kind] = append(l.took[kind], ms)
	case restarts%2 == 1 || restarts != l.restarts.Load():
		l.excused++
	default:
		if l.failed++; l.failed <= 20 {
			fmt.Fprintf(os.Stderr, "%s: %s failed after %.0f ms: %v\n", time.Now().Format(time.TimeOnly), kind, ms, err)
		}
	}
}
