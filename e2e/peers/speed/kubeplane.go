package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	kubeCallers    = 200
	kubeWatchers   = 3 // apiservers
	eventsPerLease = 1000
	// backlogMax is how late a paced write may start. Later ones are skipped, as a kubelet does not make up for renewals.
	backlogMax = 3 * time.Second

	consistentReads = "consistent reads" // in timings, beside the names of the resources
)

// controlPlane sends the requests of a kubeModel to one store.
type controlPlane struct {
	*turn
	*kubeModel
	apiservers []*apiserver
	eventTTL   int64
	deleted    [kubeCallers]int // the pod that each caller creates next, plus one

	took                          timings
	writes, retries, endedWatches atomic.Int64

	eventLease struct {
		sync.Mutex
		id      clientv3.LeaseID
		events  int
		granted time.Time
	}
}

func newControlPlane(t *turn, m *kubeModel) *controlPlane {
	for i, cl := range t.clients {
		_ = cl.Close()
		t.clients[i] = t.dialWithFailover(i, new(sync.RWMutex))
	}
	return &controlPlane{turn: t, kubeModel: m, eventTTL: 3660}
}

// timings collects milliseconds by kind of request.
type timings struct {
	mu     sync.Mutex
	byKind map[string][]float64
}

func (t *timings) add(kind string, ms float64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byKind == nil {
		t.byKind = map[string][]float64{}
	}
	t.byKind[kind] = append(t.byKind[kind], ms)
}

// take returns the timings since its last call.
func (t *timings) take() (byKind map[string][]float64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	byKind, t.byKind = t.byKind, nil
	return byKind
}

// loadObjects creates all objects in key order, which is the cheapest for both stores. Pods come last, and
// -load-time reduces their number.
func (k *controlPlane) loadObjects() {
	const stepBytes = 200e6
	began := time.Now()
	for _, r := range []*kubeResource{k.events, k.leases, k.nodes, k.large, k.pods} {
		for first, step := 0, int(stepBytes)/r.bytes; first < len(r.revisions); first += step {
			if r == k.pods && first > 0 && k.o.loadTime > 0 && time.Since(began) > k.o.loadTime {
				r.revisions = r.revisions[:first]
				break
			}
			n := min(step, len(r.revisions)-first)
			k.writeBatches(r, n, func(i int) int { return first + i })
			k.logf("loaded %d of %d %s", first+n, len(r.revisions), r.name)
		}
	}
}

// writeBatches writes n different objects, many in each Txn. No apiserver may run.
func (k *controlPlane) writeBatches(r *kubeResource, n int, object func(i int) int) {
	// Writing to the leader avoids forwarding the values.
	cl, batch := k.client(k.leaderOf(r.key(object(0)))), batchOf(r.bytes)
	parallel(loaders, (n+batch-1)/batch, func(b int) {
		first, end := b*batch, min(n, (b+1)*batch)
		var opts []clientv3.OpOption
		if r == k.events {
			opts = append(opts, k.withEventLease(end-first))
		}
		var ops []clientv3.Op
		for i := first; i < end; i++ {
			ops = append(ops, clientv3.OpPut(r.key(object(i)), value(r.bytes), opts...))
		}
		revision := k.commit(cl, r.revisions[object(first)], ops...)
		for i := first; i < end; i++ {
			r.revisions[object(i)] = revision
		}
	})
}

// commit writes as kube-apiserver does, if the key of the first operation is at a revision. It returns the revision of
// the write, or 0 for a delete whose response was lost.
func (k *controlPlane) commit(cl *clientv3.Client, revision int64, ops ...clientv3.Op) int64 {
	key := string(ops[0].KeyBytes())
	var resp *clientv3.TxnResponse
	failures := k.retry("write "+key, func(ctx context.Context) (err error) {
		resp, err = cl.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", revision)).
			Then(ops...).Else(clientv3.OpGet(key)).Commit()
		return err
	})
	k.retries.Add(int64(failures))
	if resp.Succeeded {
		return resp.Header.Revision
	}
	var found int64
	if kvs := resp.Responses[0].GetResponseRange().Kvs; len(kvs) > 0 {
		found = kvs[0].ModRevision
	}
	// Nobody else writes the key, so only a failed attempt can have changed it.
	if failures == 0 || ops[0].IsPut() && found < revision || ops[0].IsDelete() && found != 0 {
		k.fail("no write is lost", fmt.Errorf("%s is at revision %d, but its last write was acknowledged at %d", key, found, revision))
	}
	return found
}

// withEventLease returns the lease for n more events. As in kube-apiserver, a lease is shared for at most a minute.
func (k *controlPlane) withEventLease(n int) clientv3.OpOption {
	l := &k.eventLease
	l.Lock() // other events wait for the grant, as they do in kube-apiserver
	defer l.Unlock()
	if l.events+n > eventsPerLease || time.Since(l.granted) > time.Minute {
		k.retry("grant a lease", func(ctx context.Context) error {
			resp, err := k.client(0).Grant(ctx, k.eventTTL)
			if err == nil {
				l.id, l.events, l.granted = resp.ID, 0, time.Now()
			}
			return err
		})
	}
	l.events += n
	return clientv3.WithLease(l.id)
}

// writeMix makes one write of the model's mix.
func (k *controlPlane) writeMix(caller int, due time.Time) {
	r := k.draw()
	switch {
	case r == k.events:
		key := fmt.Sprintf("%s.%016x", r.key(rand.IntN(len(r.revisions))), rand.Uint64())
		k.commit(k.client(caller), 0, clientv3.OpPut(key, value(r.bytes), k.withEventLease(1)))
		k.took.add(r.name, time.Since(due).Seconds()*1000)
	case r == k.pods && k.deleted[caller] > 0:
		k.write(r, k.deleted[caller]-1, false, due)
		k.deleted[caller] = 0
	default:
		// Of six writes of a pod, one deletes it, and one creates its replacement.
		i, remove := r.objectFor(caller), r == k.pods && rand.IntN(5) == 0
		if k.write(r, i, remove, due); remove {
			k.deleted[caller] = i + 1
		}
	}
}

// objectFor draws one of the objects that only this caller writes.
func (r *kubeResource) objectFor(caller int) int {
	return rand.IntN(len(r.revisions)/kubeCallers)*kubeCallers + caller
}

// write updates or deletes an object. Its latency counts from when it was due, so that a stall shows in all the writes that it delays.
func (k *controlPlane) write(r *kubeResource, i int, remove bool, due time.Time) {
	op := clientv3.OpPut(r.key(i), value(r.bytes))
	if remove {
		op = clientv3.OpDelete(r.key(i))
	}
	revision := k.commit(k.client(i%kubeCallers), r.revisions[i], op)
	if r.revisions[i] = revision; remove {
		r.revisions[i] = 0
	}
	r.acks.add(ack{revision: revision, sent: due})
	k.took.add(r.name, time.Since(due).Seconds()*1000)
}

// writeDuring calls write from all callers while f runs, at perSecond or as fast as possible if that is 0. It returns
// the number of writes.
func (k *controlPlane) writeDuring(perSecond float64, write func(caller int, due time.Time), f func()) float64 {
	ctx, stop := context.WithCancel(k.ctx)
	var wg sync.WaitGroup
	var slots atomic.Int64
	began, before := time.Now(), k.writes.Load()
	for caller := range kubeCallers {
		wg.Go(func() {
			for ctx.Err() == nil {
				due := time.Now()
				if perSecond > 0 {
					due = began.Add(time.Duration(float64(slots.Add(1)) / perSecond * float64(time.Second)))
					if time.Since(due) > backlogMax || !clock.Sleep(ctx, max(0, time.Until(due))) {
						continue
					}
				}
				write(caller, due)
				k.writes.Add(1)
			}
		})
	}
	f()
	stop()
	wg.Wait()
	return float64(k.writes.Load() - before)
}

func sleepFor(d time.Duration) func() { return func() { time.Sleep(d) } }

// startApiservers connects the apiservers to every other node, from the first on.
func (k *controlPlane) startApiservers(first int) {
	for i := range kubeWatchers {
		k.apiservers = append(k.apiservers, k.startApiserver(first+2*i))
	}
	k.catchUp()
	k.took.take()
}

func (k *controlPlane) stopApiservers() {
	for _, a := range k.apiservers {
		a.stop()
	}
	k.apiservers = nil
}

func (k *controlPlane) catchUp() {
	parallel(len(k.apiservers), len(k.apiservers), func(i int) { k.apiservers[i].catchUp() })
}

// verify checks that each cache has had an event for each write since the last call, and has all objects. It returns
// the milliseconds from a write to its event. No write may be in flight.
func (k *controlPlane) verify() (delays []float64) {
	k.catchUp()
	for _, a := range k.apiservers {
		delays = append(delays, k.verifyEvents(a)...)
		for _, c := range a.caches {
			k.verifyObjects(c)
		}
	}
	for _, r := range k.cached() {
		r.acks = ledger{}
	}
	return delays
}

func (k *controlPlane) verifyEvents(a *apiserver) (delays []float64) {
	for _, c := range a.caches {
		more, err := c.verify(c.r.acks.sorted())
		if delays = append(delays, more...); err != nil {
			k.fail("no event is missing", fmt.Errorf("%s: %w", c.r.name, err))
		}
	}
	return delays
}

func (k *controlPlane) verifyObjects(c *watchCache) {
	if err := c.compare(); err != nil {
		k.fail("caches have all objects", err)
	}
}

func (k *controlPlane) revision() (revision int64) {
	k.retry("get the revision", func(ctx context.Context) (err error) {
		revision, err = currentRevision(ctx, k.client(0), k.leases)
		return err
	})
	return revision
}

func (k *controlPlane) compact(revision int64, opts ...clientv3.CompactOption) {
	k.retry("compact", func(context.Context) error {
		ctx, cancel := context.WithTimeout(k.ctx, retryTimeout) // a physical compaction may take longer than other requests
		defer cancel()
		if _, err := k.client(0).Compact(ctx, revision, opts...); !errors.Is(err, rpctypes.ErrCompacted) {
			return err
		}
		return nil
	})
}

// startCompactor compacts as kube-apiserver does: in each interval, up to the revision of the one before.
func (k *controlPlane) startCompactor(interval time.Duration) (stop func()) {
	ctx, cancel := context.WithCancel(k.ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for revision := k.revision(); clock.Sleep(ctx, interval); revision = k.revision() {
			k.compact(revision)
			k.logf("compacted at revision %d", revision)
		}
	})
	return func() { cancel(); wg.Wait() }
}

// leaderOf returns the node that leads the range of a key, or the first if there is no leader.
func (k *controlPlane) leaderOf(key string) int {
	ctx, cancel := context.WithTimeout(k.ctx, attemptTimeout)
	defer cancel()
	if k.store == "etcd" {
		leader, _ := k.leader(ctx)
		return leader
	}
	for i, cl := range k.clients {
		resp, err := pontoonpb.NewAdminClient(cl.ActiveConnection()).RangeList(ctx, &pontoonpb.RangeListRequest{Key: []byte(key)})
		if err == nil && len(resp.Ranges) > 0 && resp.Ranges[0].Leader == resp.NodeId {
			return i
		}
	}
	return 0
}
