package deploy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	writers = 8
	// retryTimeout is how long a request is retried. It covers a frozen node and an election on a busy machine.
	retryTimeout = 30 * time.Second
)

// workload has writers that put keys into 16 ranges in turn and read them back, and a watcher of those keys. Each key
// is put twice, so that half of the events have a previous value.
type workload struct {
	c      *cluster
	client *clientv3.Client // reads and watches; each writer has its own, usually to another pod
	prefix string
	pause  time.Duration // between the puts of a writer

	stopWriters, stopWatcher func()           // they wait
	watched                  map[int64]string // owned by the watcher
	watchedUpTo              atomic.Int64

	mu      sync.Mutex       // held by writers for the fields below
	written map[int64]string // the keys of acknowledged puts, by revision
	slowest time.Duration
	failed  []error // of the attempts that were repeated
}

// client connects through the chart's Service.
func (c *cluster) client() *clientv3.Client {
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		ips := c.kubelet.resolve("pontoon.pontoon.svc")
		if len(ips) == 0 {
			return nil, errors.New("the Service has no ready pods")
		}
		return new(net.Dialer).DialContext(ctx, "tcp", ips[0].String()+":2379")
	}
	retry := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: 5 * time.Second}
	retry.Backoff.MaxDelay = time.Second
	client, err := clientv3.New(clientv3.Config{
		Endpoints: []string{"pontoon.pontoon.svc:2379"}, Logger: zap.NewNop(), Username: c.user, Password: c.password,
		TLS: c.clientTLS, DialKeepAliveTime: 10 * time.Second, DialKeepAliveTimeout: 5 * time.Second,
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial), grpc.WithConnectParams(retry)},
	})
	must(c.t, err)
	c.t.Cleanup(func() { _ = client.Close() })
	return client
}

// startWorkload also turns on checkQuorum.
func (c *cluster) startWorkload(prefix string) *workload {
	return c.startPacedWorkload(prefix, 100*time.Millisecond)
}

func (c *cluster) startPacedWorkload(prefix string, pause time.Duration) *workload {
	c.pontoon("range", "presplit", prefix, "--ranges=16", "--alphabet=hex", "--yes")
	c.available.Store(true)
	w := &workload{c: c, client: c.client(), prefix: prefix, pause: pause, written: map[int64]string{}, watched: map[int64]string{}}
	first, err := w.put(w.client, prefix)
	must(c.t, err)
	start := func(n int, run func(context.Context, int)) (stop func()) {
		ctx, cancel := context.WithCancel(c.t.Context())
		var wg sync.WaitGroup
		for i := range n {
			wg.Go(func() { run(ctx, i) })
		}
		c.t.Cleanup(wg.Wait)
		return func() { cancel(); wg.Wait() }
	}
	var clients [writers]*clientv3.Client
	for i := range clients {
		clients[i] = c.client()
	}
	w.stopWriters = start(writers, func(ctx context.Context, i int) { w.write(ctx, clients[i], i) })
	w.stopWatcher = start(1, func(ctx context.Context, _ int) { w.watch(ctx, first) })
	return w
}

func (w *workload) write(ctx context.Context, client *clientv3.Client, writer int) {
	for i := writer; sleep(ctx, w.pause); i++ {
		if _, err := w.put(client, fmt.Sprintf("%s%x/%d/%d", w.prefix, i%16, writer, i/32)); err != nil && w.c.t.Context().Err() == nil {
			w.c.t.Error(err)
			return
		}
	}
}

// put writes a key with itself as the value, and reads it back.
func (w *workload) put(client *clientv3.Client, key string) (revision int64, err error) {
	if err := w.retry("put "+key, func(ctx context.Context) error {
		r, err := client.Put(ctx, key, key)
		if err == nil {
			revision = r.Header.Revision
		}
		return err
	}); err != nil {
		return 0, err
	}
	w.mu.Lock()
	if other, ok := w.written[revision]; ok {
		w.c.t.Errorf("the puts of %s and %s both have revision %d", other, key, revision)
	}
	w.written[revision] = key
	w.mu.Unlock()
	return revision, w.retry("get "+key, func(ctx context.Context) error {
		r, err := w.client.Get(ctx, key)
		if err != nil {
			return err
		}
		return expect(len(r.Kvs) == 1 && string(r.Kvs[0].Value) == key && r.Kvs[0].ModRevision >= revision,
			"got %v after the put at revision %d", r.Kvs, revision)
	})
}

// retry repeats a request as a client would.
func (w *workload) retry(what string, request func(context.Context) error) error {
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(w.c.t.Context(), 5*time.Second)
		err := request(ctx)
		if cancel(); !w.c.available.Load() {
			began = time.Now()
		}
		if err == nil {
			w.mu.Lock()
			w.slowest = max(w.slowest, time.Since(began))
			w.mu.Unlock()
			return nil
		}
		if !retryable(err) || time.Since(began) > retryTimeout {
			return fmt.Errorf("failed to %s for %v: %w", what, time.Since(began), err)
		}
		w.mu.Lock()
		w.failed = append(w.failed, fmt.Errorf("%s: %w", what, err))
		w.mu.Unlock()
	}
}

func retryable(err error) bool {
	code := status.Code(err)
	if etcd, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		code = etcd.Code()
	}
	return errors.Is(err, context.DeadlineExceeded) || code == codes.Unavailable || code == codes.DeadlineExceeded
}

func (w *workload) watch(ctx context.Context, from int64) {
	var err error
	previous := map[string]int64{}
	for r := range w.client.Watch(ctx, w.prefix, clientv3.WithPrefix(), clientv3.WithRev(from), clientv3.WithPrevKV()) {
		err = r.Err()
		for _, e := range r.Events {
			key := string(e.Kv.Key)
			if got := e.PrevKv.GetModRevision(); got != previous[key] && e.Kv.ModRevision != from {
				w.c.t.Errorf("the event of %s at revision %d has the previous revision %d, want %d", key, e.Kv.ModRevision, got, previous[key])
			}
			w.watched[e.Kv.ModRevision], previous[key] = key, e.Kv.ModRevision
			if last := w.watchedUpTo.Swap(e.Kv.ModRevision); last >= e.Kv.ModRevision {
				w.c.t.Errorf("the watcher got revision %d after %d", e.Kv.ModRevision, last)
			}
		}
	}
	if ctx.Err() == nil {
		w.c.t.Errorf("the watch has ended: %v", err)
	}
}

// finish stops the workload, and checks that every acknowledged put was watched and is stored.
func (w *workload) finish() {
	c := w.c
	w.stopWriters()
	last, err := w.put(w.client, w.prefix+"last")
	must(c.t, err)
	c.eventually(func() error {
		return expect(w.watchedUpTo.Load() >= last, "the watcher has not reached revision %d", last)
	})
	w.stopWatcher()
	c.available.Store(false)
	for revision, key := range w.written {
		if w.watched[revision] != key {
			c.t.Fatalf("the watcher missed the put of %s at revision %d", key, revision)
		}
	}
	w.checkStored()
	c.step("checked %d puts and gets; the slowest took %v", len(w.written), w.slowest.Round(time.Millisecond))
}

func (w *workload) checkStored() {
	stored := w.c.list(w.prefix)
	for _, key := range w.written {
		if stored[key] != key {
			w.c.t.Fatalf("%s is lost; %d keys are stored after %d puts", key, len(stored), len(w.written))
		}
	}
}

func (c *cluster) list(prefix string) map[string]string {
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	r, err := c.client().Get(ctx, prefix, clientv3.WithPrefix())
	must(c.t, err)
	values := map[string]string{}
	for _, kv := range r.Kvs {
		values[string(kv.Key)] = string(kv.Value)
	}
	return values
}
