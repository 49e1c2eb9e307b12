package sim

// This file tests the guarantee that a request depends only on the ranges of its own keys and leases, and on the placement
// group. outage checks its progress, and destroyNodes its durability.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/protobuf/proto"
)

// outage takes out nodes under load, for longer than any lease's TTL. Everything that still has quorum must be served
// meanwhile, apart from the keys that are in doubt.
func (r *swarmRun) outage() {
	began, loads := time.Now(), newSideLoads(r.c)
	defer loads.stop()
	v, apps, swept := r.prepareOutage(loads)
	time.Sleep(time.Second) // for the clients to resume
	v = r.failUnderLoad(v, apps, loads, func(nodes ...int) { r.takeOut(nodes) })
	v.doubt = &doubt{run: r, from: began.Add(-servedWithin), to: time.Now()}
	var wg sync.WaitGroup
	wg.Go(func() { time.Sleep((keptTTL + 5) * time.Second) })
	if len(v.nodes()) > 0 {
		n := oneOf(r.rng, v.nodes()...)
		abandoned := r.abandonLeases()
		time.Sleep(2 * time.Second)
		wg.Go(func() { r.checkOutageReported(v, n) })
		rng := rand.New(rand.NewPCG(r.rng.Uint64(), 0))
		wg.Go(func() { r.sendAtOnce(r.ctx, n, 8, requestSource{r, rng}.simpleTxn) })
		time.Sleep(3 * time.Second) // requests that wait for a lost range pile up, and must not hold up the others
		apps = checkSpared(v, apps, loads)
		r.checkServed(v)
		// Leases "can expire late" while transactions keep locking their keys. And clients would attach keys in lost
		// ranges to a new lease.
		r.pause()
		for _, l := range abandoned {
			wg.Go(func() { r.awaitExpiry(n, l, func() bool { return v.canExpire(l, swept) && !r.locksStallExpiry(v) }) })
		}
		r.checkLeaseServed(v, n)
	}
	wg.Wait()
	r.c.Heal()
	r.paused.Store(false)
	checkSpared(r.c.without(), apps, loads)
	if apps != nil {
		for _, prefix := range applicationRanges {
			r.mustPutSetting((&rule.Rule{Prefix: prefix}).Setting(), nil)
		}
	}
}

// prepareOutage chooses the nodes that will fail, and arranges the ranges. To save CPU time, the clients pause and the
// network is fast meanwhile. swept are the ranges whose boundaries the lease records have had time to follow.
func (r *swarmRun) prepareOutage(loads *sideLoads) (v reachable, apps []*application, swept []*ids.Descriptor) {
	defer r.pause()()
	r.c.slowAllLinks(100 * time.Microsecond)
	defer r.c.Heal()
	moved := r.scatter()
	r.awaitSteps()
	_ = r.c.Split(r.anyNode().index, applicationRanges[0]) // so that the last range of the workload is swept apart from them
	finalized := r.finalize()
	ranges, sweep := r.c.raft.ranges(), time.After(4*time.Second)
	if v = r.drawOutage(moved); finalized && r.on["applications"] && v.hasSequencer() && len(v.failing()) > 0 {
		r.placeApplications(v)
		apps = r.newApplications(v, loads)
	}
	if r.on["leases"] {
		<-sweep
		swept = ranges
	}
	return v, apps, swept
}

// destroyNodes destroys nodes under load, and recovers their ranges. Applications that use none of these must lose nothing.
// It follows the check of the history, which it would break.
func (r *swarmRun) destroyNodes() {
	v := r.c.without(r.likelyCoordinator())
	if more := r.c.without(v.out[0], r.anyNode().id); more.out[0] != more.out[1] && more.hasSequencer() && r.rng.IntN(3) == 0 {
		v = more
	}
	if !v.hasSequencer() || !r.finalize() {
		return // every request depends on the placement group
	}
	loads := newSideLoads(r.c)
	defer loads.stop()
	r.placeApplications(v)
	apps := r.newApplications(v, loads)
	r.c.Heal()
	v = r.failUnderLoad(v, apps, loads, func(nodes ...int) {
		r.c.Partition(nodes) // their messages in flight are lost too
		r.c.lose(nodes...)
	})
	time.Sleep(3 * time.Second)
	if apps = slices.DeleteFunc(apps, func(a *application) bool { return !a.spared(v) }); len(apps) == 0 {
		return // rebalancing has moved the placement group or the leases to these nodes
	}
	r.forceRecovery()
	checkSpared(r.c.without(), apps, loads)
}

// forceRecovery runs range recover, and accepts any loss. It returns the batches that the report lists.
func (r *swarmRun) forceRecovery() (inDoubt []*pontoonpb.BatchInDoubt) {
	r.c.raftFailed.Do(func() {}) // a forced recovery may discard committed entries
	r.destroyed.Store(true)
	r.expect(time.Minute, "range recover", func(context.Context) error {
		report, err := r.c.recoverWith(context.Background(), r.anyNode().index, &pontoonpb.RecoveryRequest{RecreateEmpty: true})
		r.c.Logf("range recover: %v, %v", report, err)
		inDoubt = report.GetInDoubt()
		if blockedByRule := strings.Contains(fmt.Sprint(err), "excludes all surviving nodes"); blockedByRule {
			// The first application's rule requires the nodes that were destroyed.
			r.mustPutSetting((&rule.Rule{Prefix: applicationRanges[0]}).Setting(), nil)
		}
		return err
	})
	return inDoubt
}

// failUnderLoad calls fail with the nodes that v lacks, while transactions are in flight. It returns what is left.
func (r *swarmRun) failUnderLoad(v reachable, apps []*application, loads *sideLoads, fail func(nodes ...int)) reachable {
	failing := r.c.indexes(v.out)
	r.expect(repairedWithin, "the replicas are in place", r.caughtUp)
	if len(apps) > 0 {
		gateway := r.c.Node(oneOf(r.rng, failing...))
		if gateway.leaves() { // it exits once it is removed
			gateway = r.anyNode()
		}
		if r.rng.IntN(4) > 0 { // the coordinator fails too, so only the anchors know the outcomes
			r.moveSequencer(gateway)
		}
		// With a slow link, an outcome can reach the client and some participants, but not the others.
		behind := r.anyNode().index
		if d := r.rangeAt(oneOf(r.rng, apps[1].prefixes...)); d != nil {
			behind = cmp.Or(r.c.Leader(d.ID), behind)
		}
		for _, i := range failing {
			r.c.SlowLink(i, behind, 5*time.Millisecond+2*r.opt.Delay, 0)
		}
		acks, stop := contend(loads, apps, r.rng, gateway, oneOf(r.rng, gateway, r.anyNode()))
		for left := 4 + r.rng.IntN(8); (left > 0 || r.caughtUp(r.ctx) != nil) && !r.c.t.Failed(); left-- {
			select {
			case <-acks:
			case <-time.After(servedWithin):
				r.errorf("%v is not served, although nothing has failed", apps[1])
			}
		}
		stop()
	}
	v = r.c.without(v.out...)
	r.c.Logf("the nodes %v fail, and with them the ranges %v", failing, v.lost())
	fail(failing...)
	for _, a := range apps {
		loads.every(time.Second, func(ctx context.Context, n *Node, _ *rand.Rand) { _ = a.write(ctx, n) })
	}
	return v
}

// checkSpared checks and ends the applications that name no lost range, and returns the others.
func checkSpared(v reachable, apps []*application, loads *sideLoads) []*application {
	for _, a := range apps {
		if a.spared(v) {
			a.checkServed(v.nodes())
		}
	}
	loads.pause()
	return slices.DeleteFunc(apps, func(a *application) bool {
		spared := a.spared(v)
		if spared {
			a.revokeLease(v.nodes()[0])
		}
		return spared
	})
}

// likelyCoordinator usually returns the sequencer's node, which coordinates contended transactions.
func (r *swarmRun) likelyCoordinator() ids.NodeID {
	if i := r.c.Sequencer(); i != 0 && !r.c.Node(i).leaves() && r.rng.IntN(4) > 0 {
		return r.c.Node(i).id
	}
	return r.anyNode().id
}

// drawOutage prefers an outage of a key's range that leaves the sequencer and other ranges available.
func (r *swarmRun) drawOutage(key string) reachable {
	ranges := r.c.raft.ranges()
	majority := func(d *ids.Descriptor) reachable {
		nodes := replicaNodes(d)
		r.rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
		return r.c.without(nodes[:(len(nodes)+1)/2]...)
	}
	switch r.rng.IntN(6) {
	case 0:
		return r.c.without(r.likelyCoordinator())
	case 1:
		return majority(ranges[0])
	}
	for try := range 20 {
		d := r.rangeAt(key)
		if d == nil || try >= 6 || r.rng.IntN(4) == 0 {
			d = oneOf(r.rng, ranges[1:]...)
		}
		if v := majority(d); v.servesLease(r.rng.Int64(), Key(r.rng.IntN(Keys))) {
			return v
		}
	}
	return oneOf(r.rng, r.c.without(r.likelyCoordinator()), majority(oneOf(r.rng, ranges[1:]...)))
}

// finalize finishes a pending upgrade, which strict placement rules need. It returns false while old nodes run.
func (r *swarmRun) finalize() bool {
	if r.upgraded.Load() {
		r.expect(repairedWithin, "the upgrade is finalized", func(ctx context.Context) error { return r.finishUpgrade(ctx, r.anyNode()) })
	}
	return r.upgraded.Load() || !r.on["upgrade"]
}

// abandonLeases stops renewing most of the kept leases, and returns these.
func (r *swarmRun) abandonLeases() []*ledgerLease {
	abandoned := slices.DeleteFunc(r.keptLeases(), func(*ledgerLease) bool { return r.rng.IntN(4) == 0 })
	r.ledger.locked(func() {
		for _, l := range abandoned {
			l.kept = false
		}
	})
	return abandoned
}

// canExpire reports whether a kept lease has all that it needs to expire. "Expiry needs only the ranges with the lease's
// keys, once a sweep has caught up with splits", so it may still need both halves of a range that has split since.
func (v reachable) canExpire(l *ledgerLease, swept []*ids.Descriptor) bool {
	return v.servesLease(l.id, l.keys...) && !slices.ContainsFunc(l.keys, func(key string) bool {
		i := slices.IndexFunc(swept, func(d *ids.Descriptor) bool { return d.Span.Contains(ids.UserKey([]byte(key))) })
		return i < 0 && !v.serves(ids.UserSpace) || i >= 0 && !v.serves(swept[i].Span)
	})
}

// locksStallExpiry reports whether abandoned leases with keys in doubt can take both slots of a run that has only two. The
// guarantees allow that delay. Leases with keys in lost ranges must take no slot, so they do not count.
func (r *swarmRun) locksStallExpiry(v reachable) bool {
	var abandoned [][]string
	r.ledger.locked(func() {
		for _, l := range r.ledger.leases {
			if !l.kept {
				abandoned = append(abandoned, slices.Clone(l.keys))
			}
		}
	})
	inDoubt := func(key string) bool {
		span := ids.UserSpan([]byte(key), nil)
		return v.serves(span) && v.doubt.overlaps(v, span)
	}
	locked := slices.DeleteFunc(abandoned, func(keys []string) bool { return !slices.ContainsFunc(keys, inDoubt) })
	return r.twoRevocationSlots() && len(locked) >= 2
}

// scatter splits a range and moves one half, so that keys which were neighbors can fail separately. It returns the
// first key of that half.
func (r *swarmRun) scatter() (key string) {
	key = Key(r.rng.IntN(Keys))
	_ = r.c.Split(r.anyNode().index, key)
	if d := r.rangeAt(key); d != nil {
		r.replace(d.ID, oneOf(r.rng, d.Replicas...).Node)
	}
	if r.on["lease-ranges"] {
		at := r.rng.Int64()
		_ = splitLeases(r.anyNode(), at)
		if d := r.findRange(func(d *ids.Descriptor) bool { return string(d.Span.Start) == string(ids.LeaseKey(at)) }); d != nil {
			r.replace(d.ID, oneOf(r.rng, d.Replicas...).Node)
		}
	}
	return key
}

// checkLeaseServed checks that a new lease, whose record and key have quorum, can be used and then expires.
func (r *swarmRun) checkLeaseServed(v reachable, n *Node) {
	var l *ledgerLease
	r.expect(servedWithin, "a new lease is served", func(ctx context.Context) (err error) {
		l = nil
		for range 20 {
			if id, key := r.rng.Int64(), Key(r.rng.IntN(Keys)); r.on["leases"] && v.servesLease(id, key) {
				if l, err = r.grant(ctx, n, id, shortTTL); err != nil {
					return err
				}
				return errors.Join(r.send(ctx, n, r.newPut(key, id)).err, r.renewOnce(ctx, n, l))
			}
		}
		return nil
	})
	if l != nil {
		r.awaitExpiry(n, l, func() bool { return v.servesLease(l.id, l.keys...) && !r.locksStallExpiry(v) })
	}
}

// doubt finds the keys that an outage may block although their ranges have quorum. That is the exception which
// transactions force: one that names a lost range may keep its own keys locked, if only that range knows its outcome.
type doubt struct {
	run      *swarmRun
	from, to time.Time // the requests that ran in between may have held locks when the nodes failed

	mu      sync.Mutex
	scanned time.Time  // guarded by mu
	spans   []ids.Span // guarded by mu
}

// overlaps reports whether any key of a span is in doubt. Locks can appear late, when a new leader applies them.
func (d *doubt) overlaps(v reachable, span ids.Span) bool {
	d.mu.Lock()
	due := time.Since(d.to) > 4*time.Second && time.Since(d.scanned) > 8*time.Second
	if due {
		d.scanned = time.Now()
	}
	d.mu.Unlock()
	var found []ids.Span
	if due {
		found = d.scan(v)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.spans = append(d.spans, found...)
	return slices.ContainsFunc(d.spans, span.Overlaps)
}

// scan returns the keys that are both locked with a lost anchor, and named by a request that names the anchor's range.
// So a lock excuses nothing if its transaction merely shares a batch with such a request, or has a range on the same nodes.
func (d *doubt) scan(v reachable) (spans []ids.Span) {
	lost := func(s ids.Span) bool { return !v.serves(s) }
	var requests [][]ids.Span
	d.run.ledger.locked(func() {
		for _, e := range d.run.ledger.begun {
			if e.began.Before(d.from) || e.began.After(d.to) {
				continue
			}
			s := eval.TxnSpans(e.req)
			if all := slices.Concat(s.Reads, s.Writes); s.Anchor != nil && slices.ContainsFunc(all, lost) {
				requests = append(requests, all)
			}
		}
	})
	for _, n := range v.nodes() {
		for _, record := range append(d.run.storedLocks(n), d.run.heldLocks(n)...) {
			if !lost(ids.Span{Start: record.Anchor, End: ids.Next(record.Anchor)}) {
				continue
			}
			named := v.namedWith(record.Anchor, requests)
			for _, lock := range record.Locks {
				locked := wire.SpanFromProto(lock.Span)
				if record.Revoke != nil { // a revocation is never batched
					spans = append(spans, locked)
				}
				for _, s := range named {
					if s.Overlaps(locked) {
						spans = append(spans, s.Intersect(locked))
					}
				}
			}
		}
	}
	d.run.c.Logf("in doubt: %v", spans)
	return spans
}

// namedWith returns the spans of the requests that name the range of a key.
func (v reachable) namedWith(key []byte, requests [][]ids.Span) (named []ids.Span) {
	ranges := slices.Concat(v.initial, v.c.raft.ranges())
	for _, spans := range requests {
		if slices.ContainsFunc(ranges, func(d *ids.Descriptor) bool {
			return d.Span.Contains(key) && slices.ContainsFunc(spans, d.Span.Overlaps)
		}) {
			named = append(named, spans...)
		}
	}
	return named
}

// heldLocks returns the locks of a node's leaders, which include the volatile ones.
func (r *swarmRun) heldLocks(n *Node) (records []*pontoonpb.PreparedRecord) {
	ctx, cancel := context.WithTimeout(r.ctx, time.Second)
	defer cancel()
	if p := n.Process(); p != nil {
		p.TxnLocks(ctx, func(anchor []byte, locked []ids.Span) {
			for _, s := range locked {
				records = append(records, &pontoonpb.PreparedRecord{Anchor: anchor, Locks: []*pontoonpb.TxnLock{{Span: wire.SpanToProto(s)}}})
			}
		})
	}
	return records
}

// storedLocks reads the lock records from a copy of a node's disk.
func (r *swarmRun) storedLocks(n *Node) (records []*pontoonpb.PreparedRecord) {
	if locks, _, _ := txnRecordsOn(r.ctx, []*Node{n}); locks == 0 {
		return nil
	}
	engine, err := storage.Open(storage.Config{
		Dir: fmt.Sprintf("/n%d/data", n.index), FS: n.disk().CrashClone(vfs.CrashCloneCfg{}), CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
	})
	if err == nil {
		view := engine.View()
		scanErr := view.ScanKeyed(storage.KeyedLock, ids.UserSpace, func(_, _, value []byte) bool {
			records = append(records, &pontoonpb.PreparedRecord{})
			err = proto.Unmarshal(value, records[len(records)-1])
			return err == nil
		})
		view.Close()
		err = errors.Join(err, scanErr, engine.Close())
	}
	if err != nil {
		r.errorf("failed to read the locks of node %d: %v", n.index, err)
	}
	return records
}
