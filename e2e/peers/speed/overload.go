package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// In the overload mode, far more callers than the cluster can serve send one kind of request. Each gives up after
// overloadTimeout and retries at once. When they stop, the mode measures how long the cluster stays slow.
//
// The clients share the CPU with the nodes, so they fall behind, and go on sending for a while what their callers have
// given up on. Each such request has a fresh timeout. The goal therefore counts from the last request sent.
const (
	overloadTimeout = 250 * time.Millisecond
	overloadConns   = 24
	overloadKeys    = 20_000 // of 1 KiB each, spread over all ranges
	recoveryGoal    = 2 * time.Second
	recoveryMax     = time.Minute

	// Latency is normal from the first of normalProbes probes in a row that each take at most normalFactor times the
	// median before the overload, plus normalSlack.
	normalProbes, normalFactor, normalSlack = 10, 3, 20 * time.Millisecond
	probePause                              = 20 * time.Millisecond
)

// overloadKind is a kind of request. It needs callers to overload two cores.
type overloadKind struct {
	name    string
	callers int
	send    func(ctx context.Context, cl *clientv3.Client) error
}

var overloadKinds = []overloadKind{
	{"put", 10_000, func(ctx context.Context, cl *clientv3.Client) error {
		return failure(cl.Put(ctx, overloadKey(), value(1<<10)))
	}},
	{"get", 20_000, func(ctx context.Context, cl *clientv3.Client) error { return failure(cl.Get(ctx, overloadKey())) }},
	{"list", 200, func(ctx context.Context, cl *clientv3.Client) error {
		return failure(cl.Get(ctx, loadPrefix, clientv3.WithPrefix()))
	}},
	{"txn", 5000, func(ctx context.Context, cl *clientv3.Client) error {
		a, b := overloadKey(), overloadKey()
		return failure(cl.Txn(ctx).If(clientv3.Compare(clientv3.Version(a), ">", 0)).
			Then(clientv3.OpPut(a, value(100)), clientv3.OpPut(b+"/txn", value(100))).Commit())
	}},
	{"delete", 5000, func(ctx context.Context, cl *clientv3.Client) error {
		// It restores one key, and deletes a span that often crosses ranges.
		at := rand.IntN(overloadKeys)
		if _, err := cl.Put(ctx, spreadKey(at, overloadKeys), ""); err != nil {
			return err
		}
		return failure(cl.Delete(ctx, spreadKey(at, overloadKeys), clientv3.WithRange(spreadKey(at+200, overloadKeys))))
	}},
	{"grant", 10_000, func(ctx context.Context, cl *clientv3.Client) error { return failure(cl.Grant(ctx, 3600)) }},
	{"keep-alive", 10_000, func(ctx context.Context, cl *clientv3.Client) error {
		return failure(cl.KeepAliveOnce(ctx, overloadLease))
	}},
	{"watch", 10_000, func(ctx context.Context, cl *clientv3.Client) error { return createWatch(ctx, cl, overloadKey()) }},
}

// overloadLease is the lease that is kept alive.
const overloadLease = 1

func overloadKey() string { return spreadKey(rand.IntN(overloadKeys), overloadKeys) }

func failure[T any](_ T, err error) error { return err }

// createWatch returns once a watcher is confirmed. The watcher ends with ctx.
func createWatch(ctx context.Context, cl *clientv3.Client, key string) error {
	resp, ok := <-cl.Watch(ctx, key, clientv3.WithCreatedNotify())
	if !ok {
		return errors.New("the watch has ended")
	}
	return resp.Err()
}

func overload(o *options) (figures []*figure, err error) {
	var names []string
	for _, k := range overloadKinds {
		names = append(names, k.name)
	}
	if err := o.checkOnly(names...); err != nil {
		return nil, err
	}
	for _, k := range overloadKinds {
		if !o.selected(k.name) {
			continue
		}
		recovery := &figure{Name: k.name + ": normal latency, after the last request was sent", Unit: "s", Less: true}
		total := &figure{Name: k.name + ": normal latency, after the callers stopped", Unit: "s", Less: true}
		served := &figure{Name: k.name + ": served in time during the overload", Unit: "/s"}
		for range o.rounds {
			got, base := o.overloadOn("pontoon", k), o.overloadOn(o.baseline(), k)
			recovery.add(got.afterSent.Seconds(), base.afterSent.Seconds())
			total.add(got.afterStop.Seconds(), base.afterStop.Seconds())
			served.add(got.rate, base.rate)
			if got.afterSent > recoveryGoal {
				recovery.Invalid = fmt.Sprintf("Pontoon took %.1f s, and the goal is %v", got.afterSent.Seconds(), recoveryGoal)
			}
		}
		figures = append(figures, recovery, total, served)
	}
	return figures, nil
}

type overloadResult struct {
	afterStop, afterSent time.Duration // until latency is normal again
	rate                 float64       // of the requests that succeeded
}

// overloadOn overloads a new cluster.
func (o *options) overloadOn(store string, k overloadKind) overloadResult {
	c := must(o.start(store, store, o.members(store), evenSplits(loadSpan, o.shardedRanges(), loadKey)))
	defer c.Stop()
	b := &bench{cluster: c, o: o, store: store, ctx: context.Background()}
	b.fill(overloadKeys, func(i int) clientv3.Op { return clientv3.OpPut(spreadKey(i, overloadKeys), value(1<<10)) })
	must(pb.NewLeaseClient(c.client(0).ActiveConnection()).LeaseGrant(b.ctx, &pb.LeaseGrantRequest{ID: overloadLease, TTL: 3600}))
	conns := make([]*clientv3.Client, overloadConns)
	var writes lastWrite
	for i := range conns {
		conns[i] = c.dial(i, grpc.WithContextDialer(writes.dial))
		defer conns[i].Close() // not before the recovery: closing would end the requests that a node still has
	}
	var before []float64
	for range 3 * normalProbes {
		before = append(before, float64(must(b.probe())))
	}
	normal := normalFactor*time.Duration(median(before)) + normalSlack

	length := o.duration(time.Minute)
	served, sent := k.apply(conns, length)
	stopped := time.Now()
	r := overloadResult{afterStop: b.awaitNormal(normal), rate: float64(served) / length.Seconds()}
	r.afterSent = max(0, r.afterStop-max(0, writes.at().Sub(stopped)))
	fmt.Fprintf(os.Stderr, "%s: %s: %d of %d requests were served in time; a probe took at most %v again after %.2f s\n",
		store, k.name, served, sent, normal.Round(time.Millisecond), r.afterStop.Seconds())
	return r
}

// lastWrite records when any of its connections last sent requests.
type lastWrite struct{ nanos atomic.Int64 }

func (l *lastWrite) at() time.Time { return time.Unix(0, l.nanos.Load()) }

func (l *lastWrite) dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return recordedConn{conn, l}, nil
}

type recordedConn struct {
	net.Conn
	last *lastWrite
}

func (c recordedConn) Write(p []byte) (int, error) {
	const controlBytesMax = 100 // pings and window updates
	if len(p) > controlBytesMax {
		c.last.nanos.Store(time.Now().UnixNano())
	}
	return c.Conn.Write(p)
}

// apply sends requests for some time, and returns when the last has succeeded or timed out.
func (k overloadKind) apply(conns []*clientv3.Client, length time.Duration) (served, sent int64) {
	var (
		wg         sync.WaitGroup
		ok, failed atomic.Int64
	)
	end := time.Now().Add(length)
	for i := range k.callers {
		wg.Go(func() {
			for time.Now().Before(end) {
				ctx, cancel := context.WithTimeout(context.Background(), overloadTimeout)
				if k.send(ctx, conns[i%len(conns)]) == nil {
					ok.Add(1)
				} else {
					failed.Add(1)
				}
				cancel()
			}
		})
	}
	wg.Wait()
	return ok.Load(), ok.Load() + failed.Load()
}

// probe returns how long it takes to put, get, renew a lease and create a watcher, through every node at once.
func (b *bench) probe() (time.Duration, error) {
	ctx, cancel := context.WithTimeout(b.ctx, recoveryMax)
	defer cancel()
	began, errs := time.Now(), make([]error, len(b.clients))
	parallel(len(errs), len(errs), func(i int) {
		cl, key := b.client(i), overloadKey()
		errs[i] = errors.Join(failure(cl.Put(ctx, key, "probe")), failure(cl.Get(ctx, key)),
			failure(cl.KeepAliveOnce(ctx, overloadLease)), createWatch(ctx, cl, key))
	})
	return time.Since(began), errors.Join(errs...)
}

// awaitNormal returns the time until probes take at most normal, or recoveryMax.
func (b *bench) awaitNormal(normal time.Duration) (since time.Duration) {
	began := time.Now()
	for good := 0; good < normalProbes && since < recoveryMax; time.Sleep(probePause) {
		took, err := b.probe()
		if good++; err != nil || took > normal {
			good, since = 0, time.Since(began)
		}
	}
	return min(since, recoveryMax)
}
