package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

const (
	// A consistent read of kube-apiserver asks for progress this often. After readPatience, it lists from the store.
	progressInterval, readPatience = 100 * time.Millisecond, 3 * time.Second

	readInterval   = 250 * time.Millisecond // between the consistent reads of a cache
	catchUpTimeout = 5 * time.Minute        // the next compaction would end the attempt
)

// apiserver reads as kube-apiserver does. It has a connection, a watch and a cache for each resource.
type apiserver struct {
	k       *controlPlane
	node    int // that it connects to, unless that is down
	clients []*clientv3.Client
	caches  []*watchCache

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	frozen sync.RWMutex // held during a pause
	// outages is odd from a restart or a pause until the caches have caught up. The reads of that time do not count.
	outages atomic.Int32
}

// newApiserver returns an apiserver without caches.
func (k *controlPlane) newApiserver(node int, resources ...*kubeResource) *apiserver {
	a := &apiserver{k: k, node: node, caches: make([]*watchCache, len(resources))}
	a.ctx, a.cancel = context.WithCancel(clientv3.WithRequireLeader(k.ctx))
	for range resources {
		a.clients = append(a.clients, k.dialWithFailover(node, &a.frozen))
	}
	return a
}

// startApiserver fills the caches from the acknowledged writes instead of listing. No write may be in flight.
func (k *controlPlane) startApiserver(node int) *apiserver {
	a, revision := k.newApiserver(node, k.cached()...), k.revision()
	for i, r := range k.cached() {
		a.follow(i, newWatchCache(r, slices.Clone(r.revisions), revision))
	}
	a.serve()
	return a
}

// follow keeps the i-th cache up to date.
func (a *apiserver) follow(i int, c *watchCache) {
	a.caches[i] = c
	c.withoutPrevKV = !a.k.o.kube.prevKV
	a.wg.Go(func() {
		for ; a.ctx.Err() == nil; clock.Sleep(a.ctx, progressInterval) {
			_, revision := c.progress()
			var err error
			opts := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithRev(revision + 1), clientv3.WithProgressNotify()}
			if !c.withoutPrevKV {
				opts = append(opts, clientv3.WithPrevKV())
			}
			for resp := range a.clients[i].Watch(a.ctx, c.r.prefix, opts...) {
				if err = resp.Err(); err == nil {
					c.apply(&resp, time.Now())
				}
			}
			if errors.Is(err, rpctypes.ErrCompacted) {
				a.k.fail("caches catch up", fmt.Errorf("the watch of %s fell behind a compaction", c.r.name))
				return
			}
			if a.ctx.Err() == nil {
				a.k.endedWatches.Add(1)
				a.k.logf("the watch of %s has ended, resuming: %v", c.r.name, err)
			}
		}
	})
}

// serve starts the consistent reads of each cache, and the count of each resource once a minute.
func (a *apiserver) serve() {
	for i, c := range a.caches {
		a.wg.Go(func() {
			for clock.Sleep(a.ctx, readInterval) {
				outages := a.outages.Load()
				ms := timed(func() { a.consistentRead(a.ctx, i) })
				if outages%2 == 0 && outages == a.outages.Load() {
					a.k.took.add(consistentReads, ms)
				}
			}
		})
		a.wg.Go(func() {
			for clock.Sleep(a.ctx, time.Minute) {
				// As in kube-apiserver, a failed count is left to the next one.
				_, _ = a.clients[i].Get(a.ctx, c.r.prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
			}
		})
	}
}

// consistentRead waits until the i-th cache has the store's current revision, or ctx ends.
func (a *apiserver) consistentRead(ctx context.Context, i int) {
	c, cl := a.caches[i], a.clients[i]
	current, err := currentRevision(ctx, cl, c.r)
	for err != nil && clock.Sleep(ctx, progressInterval) {
		current, err = currentRevision(ctx, cl, c.r)
	}
	ask := time.NewTimer(0)
	defer ask.Stop()
	for _, revision := c.progress(); revision < current && ctx.Err() == nil; _, revision = c.progress() {
		select {
		case <-ask.C:
			_ = cl.RequestProgress(ctx) // repeated if it fails
			ask.Reset(progressInterval)
		case <-c.changed:
		case <-ctx.Done():
		}
	}
}

// currentRevision reads a key that does not exist, as kube-apiserver does.
func currentRevision(ctx context.Context, cl *clientv3.Client, r *kubeResource) (int64, error) {
	resp, err := cl.Get(ctx, strings.TrimSuffix(r.prefix, "/"), clientv3.WithLimit(1))
	if err != nil {
		return 0, err
	}
	return resp.Header.Revision, nil
}

// catchUp waits until a consistent read of each cache takes less than a second, and reports whether that happened.
func (a *apiserver) catchUp() bool {
	ctx, cancel := context.WithTimeout(a.ctx, catchUpTimeout)
	defer cancel()
	var behind atomic.Bool
	parallel(len(a.caches), len(a.caches), func(i int) {
		for timed(func() { a.consistentRead(ctx, i) }) >= 1000 {
		}
		if _, revision := a.caches[i].progress(); ctx.Err() != nil {
			behind.Store(true)
			a.k.fail("caches catch up",
				fmt.Errorf("the cache of %s is only at revision %d after %v", a.caches[i].r.name, revision, catchUpTimeout))
		}
	})
	return !behind.Load()
}

// pause freezes the connections as if the process were stopped, so that the store runs into flow control.
func (a *apiserver) pause(d time.Duration) {
	a.frozen.Lock()
	defer a.frozen.Unlock()
	time.Sleep(d)
}

func (a *apiserver) stop() {
	a.cancel()
	a.wg.Wait()
	for _, cl := range a.clients {
		_ = cl.Close()
	}
}

// list fills a new cache with a RangeStream.
func (k *controlPlane) list(cl *clientv3.Client, r *kubeResource) (c *watchCache) {
	k.retry("list "+r.name, func(context.Context) error {
		ctx, cancel := context.WithTimeout(k.ctx, 2*retryTimeout) // a list may take longer than other requests
		defer cancel()
		objects, revision := make([]int64, len(r.revisions)), k.revision()
		chunks, err := cl.GetStream(ctx, r.prefix, clientv3.WithPrefix(), clientv3.WithRev(revision))
		if err != nil {
			return err
		}
		for chunk := range chunks {
			if chunk.Err() != nil {
				return chunk.Err()
			}
			for _, kv := range chunk.Kvs {
				i := objectOf(kv.Key)
				if i >= len(objects) || objects[i] != 0 || len(kv.Value) != r.bytes {
					abort(fmt.Errorf("a list has %q twice, or with %d bytes that were never written", kv.Key, len(kv.Value)))
				}
				objects[i] = kv.ModRevision
			}
		}
		c = newWatchCache(r, objects, revision)
		return nil
	})
	return c
}

// dialWithFailover returns a client of a node that uses the next one while that is down. Its connection does nothing
// while frozen is locked.
func (c *cluster) dialWithFailover(node int, frozen *sync.RWMutex) *clientv3.Client {
	dial := func(ctx context.Context, _ string) (conn net.Conn, err error) {
		for i := range c.Nodes {
			address := strings.TrimPrefix(c.Nodes[(node+i)%len(c.Nodes)].Client, "http://")
			if conn, err = new(net.Dialer).DialContext(ctx, "tcp", address); err == nil {
				return freezableConn{conn, frozen}, nil
			}
		}
		return nil, err
	}
	return c.dial(node, grpc.WithContextDialer(dial), grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: progressInterval, Multiplier: 1, MaxDelay: progressInterval},
		MinConnectTimeout: attemptTimeout,
	}))
}

type freezableConn struct {
	net.Conn
	frozen *sync.RWMutex
}

func (c freezableConn) Read(p []byte) (int, error) {
	c.awaitThaw()
	return c.Conn.Read(p)
}

func (c freezableConn) Write(p []byte) (int, error) {
	c.awaitThaw()
	return c.Conn.Write(p)
}

func (c freezableConn) awaitThaw() {
	c.frozen.RLock()
	defer c.frozen.RUnlock()
}
