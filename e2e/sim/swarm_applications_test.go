package sim

// This file has the applications of TestSwarm. They share nodes but no keys, so none may suffer from a range that only
// another one uses. They check their own results, because the ledger's model does not allow for lost data.

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"
)

// applicationRanges are prefixes that get a range each. The first one is placed on the nodes that will fail, and the
// others elsewhere.
var applicationRanges = []string{"m0", "m1", "m2", "m3"}

// application has one prefix in each of its ranges. In each prefix, every transaction overwrites the key "hot", for
// contention, and creates a receipt: a key that shows whether the transaction was applied there.
type application struct {
	run      *swarmRun
	prefixes []string
	lease    int64 // of the receipts; 0: none
	padding  int   // of the value of "hot", so that it is staged
	watchers []*applicationWatcher
	// nearLocks is set if the application shares a range with one whose transactions may be left in doubt.
	nearLocks bool
	// inDoubt are the batches that a recovery of the placement group has listed. They may be partly applied.
	inDoubt []*pontoonpb.BatchInDoubt

	mu     sync.Mutex
	acked  map[string]int64 // guarded by mu: the revisions of acknowledged transactions, by receipt
	newest int64            // guarded by mu: the highest of them
}

func (a *application) String() string { return fmt.Sprint("the application in ", a.prefixes) }

func prefixSpan(prefix string) history.Span {
	return history.Span{Key: prefix, End: clientv3.GetPrefixRangeEnd(prefix)}
}

// placeApplications creates applicationRanges with placement rules, and waits until these are met.
func (r *swarmRun) placeApplications(v reachable) {
	var failing []string
	for _, n := range v.failing() {
		failing = append(failing, fmt.Sprint("node=", n.index))
	}
	factor := func(nodes int) int { return oneOf(r.rng, 1, min(nodes, 3)) }
	rules := []rule.Rule{{Prefix: applicationRanges[0], Replicas: factor(len(failing)), Require: failing}}
	others := v.nodes()
	r.rng.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	for i, prefix := range applicationRanges[1:] {
		set := rule.Rule{Prefix: prefix, Replicas: factor(len(others))}
		for k := range set.Replicas {
			set.Require = append(set.Require, fmt.Sprint("node=", others[(i+k)%len(others)].index))
		}
		set.Leaders = set.Require[:1] // transactions whose ranges have different leaders share a coordinator
		rules = append(rules, set)
	}
	for _, set := range rules {
		r.mustPutSetting(set.Setting(), set.Value())
	}
	for _, key := range slices.Concat(applicationRanges, []string{"m4"}) {
		_ = r.c.Split(r.anyNode().index, key) // faster than placement, which splits a range once per round
	}
	r.expect(repairedWithin, "the applications' rules are met", func(context.Context) error {
		for i, set := range rules {
			d := r.rangeAt(set.Prefix)
			misplaced := func(n ids.NodeID) bool { return slices.Contains(v.out, n) != (i == 0) }
			if d == nil || !addressed(prefixSpan(set.Prefix)).Covers(d.Span) || len(d.Replicas) != set.Replicas || slices.ContainsFunc(replicaNodes(d), misplaced) {
				return fmt.Errorf("%v has the rule %s", d, set.Value())
			}
		}
		return nil
	})
}

// newApplications returns one application that will lose a range, one with disjoint ranges, and one that shares the
// first one's surviving range. Their watchers run until loads stops.
func (r *swarmRun) newApplications(v reachable, loads *sideLoads) (apps []*application) {
	for _, ranges := range [][]int{oneOf(r.rng, []int{0, 1}, []int{0, 1}, []int{0, 1}, []int{1, 0}), {2, 3}, oneOf(r.rng, []int{1}, []int{1, 3})} {
		a := &application{run: r, acked: map[string]int64{}, nearLocks: slices.Contains(ranges, 1)}
		for _, i := range ranges {
			a.prefixes = append(a.prefixes, fmt.Sprintf("%s/%d/", applicationRanges[i], r.w.values.Add(1)))
			a.watch(loads, oneOf(r.rng, v.nodes()...), a.prefixes[len(a.prefixes)-1])
		}
		if id := r.rng.Int64(); r.on["leases"] && v.servesLease(id) && r.rng.IntN(2) == 0 {
			a.lease = id
			r.expect(servedWithin, fmt.Sprint(a, " gets a lease"), func(ctx context.Context) error {
				_, err := r.at(r.anyNode()).lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: 3600})
				return unless(err, rpctypes.ErrGRPCLeaseExist)
			})
		}
		apps = append(apps, a)
	}
	return apps
}

// unless drops the error with which a retry learns that an earlier attempt has succeeded.
func unless(err, done error) error {
	if same(err, done) {
		return nil
	}
	return err
}

// spared reports whether the application's requests name no lost range.
func (a *application) spared(v reachable) bool {
	return (a.lease == 0 || v.servesLease(a.lease)) &&
		!slices.ContainsFunc(a.prefixes, func(prefix string) bool { return !v.serves(addressed(prefixSpan(prefix))) })
}

// write sends one transaction.
func (a *application) write(ctx context.Context, n *Node) error {
	txn, receipt := &pb.TxnRequest{}, fmt.Sprint(a.run.w.values.Add(1))
	for _, prefix := range a.prefixes {
		hot := opPut(prefix+"hot", receipt+strings.Repeat(".", a.padding))
		txn.Success = append(txn.Success, hot, asRequestOp(&pb.PutRequest{Key: []byte(prefix + receipt), Lease: a.lease}))
	}
	resp, err := a.run.at(n).kv().Txn(ctx, txn)
	if err == nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.acked[receipt], a.newest = resp.Header.Revision, max(a.newest, resp.Header.Revision)
	}
	return err
}

func (a *application) newestRevision() int64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.newest
}

// list returns the revisions of the keys in each prefix, from one snapshot.
func (a *application) list(ctx context.Context, n *Node) (byPrefix []map[string]int64, err error) {
	txn := &pb.TxnRequest{}
	for _, prefix := range a.prefixes {
		txn.Success = append(txn.Success, opGet(prefixSpan(prefix)))
	}
	resp, err := a.run.at(n).kv().Txn(ctx, txn)
	for i, op := range resp.GetResponses() {
		byPrefix = append(byPrefix, map[string]int64{})
		for _, kv := range op.GetResponseRange().Kvs {
			byPrefix[i][string(kv.Key[len(a.prefixes[i]):])] = kv.ModRevision
		}
	}
	return byPrefix, err
}

// audit fails the test if an acknowledged transaction is missing, or any is half applied. It returns the error of its read.
func (a *application) audit(ctx context.Context, n *Node) error {
	acked := a.acknowledged()
	byPrefix, err := a.list(ctx, n)
	if loss := a.checkWrites(acked, byPrefix, a.inDoubt); loss != nil {
		a.run.errorf("%v", loss)
	}
	return err
}

func (a *application) acknowledged() map[string]int64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return maps.Clone(a.acked)
}

// checkWrites returns an error if a prefix lacks a write that was acknowledged or that another prefix has, unless its
// key is in doubt.
func (a *application) checkWrites(acked map[string]int64, byPrefix []map[string]int64, inDoubt []*pontoonpb.BatchInDoubt) error {
	want := map[string]int64{}
	for _, have := range byPrefix {
		for name, revision := range have {
			want[name] = max(want[name], revision)
		}
	}
	maps.Copy(want, acked)
	for i, have := range byPrefix {
		for name, revision := range want {
			if key := a.prefixes[i] + name; have[name] > revision || have[name] < revision && !listsKey(inDoubt, key) {
				return fmt.Errorf("%v has lost a write: %s is at revision %d instead of %d; acknowledged: %v",
					a, key, have[name], revision, acked[name] != 0)
			}
		}
	}
	return nil
}

// checkServed checks the application's reads and writes through some nodes, and its watchers.
func (a *application) checkServed(nodes []*Node) {
	var wg sync.WaitGroup
	for _, n := range nodes {
		wg.Go(func() {
			a.run.expect(servedWithin, fmt.Sprintf("node %d serves %v", n.index, a), func(context.Context) error {
				// With lowered thresholds, a list takes many round trips.
				ctx, cancel := context.WithTimeout(context.Background(), servedWithin/2)
				defer cancel()
				if err := a.audit(ctx, n); err != nil {
					return err
				}
				return a.write(ctx, n)
			})
		})
	}
	wg.Wait()
	newest := a.newestRevision()
	for _, w := range a.watchers {
		a.run.expect(servedWithin, fmt.Sprint(a, " gets its events"), func(context.Context) error {
			if at := w.position.Load(); at < newest {
				return fmt.Errorf("the watcher of %s on node %d is at revision %d, and lacks %d", w.prefix, w.node.index, at, newest)
			}
			return nil
		})
	}
}

// revokeLease checks that a revocation deletes all receipts.
func (a *application) revokeLease(n *Node) {
	if a.lease == 0 {
		return
	}
	a.run.expect(servedWithin, fmt.Sprint(a, " revokes its lease"), func(ctx context.Context) error {
		_, err := a.run.at(n).lease().LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: a.lease})
		if err := unless(err, rpctypes.ErrGRPCLeaseNotFound); err != nil {
			return err
		}
		byPrefix, err := a.list(ctx, n)
		if slices.ContainsFunc(byPrefix, func(keys map[string]int64) bool { return len(keys) > 1 }) {
			a.run.errorf("%v has keys that outlive their lease: %v", a, byPrefix)
		}
		return err
	})
}

// applicationWatcher watches one prefix with prev_kv, through a node that stays up.
type applicationWatcher struct {
	app      *application
	node     *Node
	prefix   string
	position atomic.Int64 // the revision of the last event, or of the last compaction that canceled the watch
}

func (a *application) watch(loads *sideLoads, n *Node, prefix string) {
	w := &applicationWatcher{app: a, node: n, prefix: prefix}
	w.position.Store(a.run.w.seen())
	a.watchers = append(a.watchers, w)
	loads.wg.Go(func() {
		for loads.ctx.Err() == nil {
			if err := w.follow(loads.ctx); err != nil && loads.ctx.Err() == nil {
				a.run.errorf("the watcher of %s on node %d: %v", prefix, n.index, err)
				return
			}
		}
	})
}

// follow checks that each event continues from the previous one of its key. It returns nil if a compaction cancels the watch.
func (w *applicationWatcher) follow(ctx context.Context) error {
	s, err := w.node.Watch(ctx)
	if err != nil {
		return err
	}
	defer s.Close()
	span, start, r := prefixSpan(w.prefix), w.position.Load()+1, w.app.run
	s.reqs <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
		Key: []byte(span.Key), RangeEnd: []byte(span.End), StartRevision: start, PrevKv: true,
	}}}
	last := map[string]*mvccpb.KeyValue{}
	for {
		var resp *pb.WatchResponse
		select {
		case resp = <-s.Responses:
		case <-s.Done():
			return fmt.Errorf("the stream has ended: %w", s.Err())
		}
		if resp.Canceled {
			// Events have no gaps "unless the history is compacted". A recovery compacts it too, but open watches
			// continue unless their range is recovered, or has locks of a transaction that spans a recovered one.
			if at := resp.CompactRevision; at == 0 || at > r.w.compactAsked.Load() && !(w.app.nearLocks && r.destroyed.Load()) {
				return fmt.Errorf("it is canceled at revision %d: %v", w.position.Load(), resp)
			}
			w.position.Store(resp.CompactRevision)
			return nil
		}
		for _, ev := range resp.Events {
			if prev := last[string(ev.Kv.Key)]; prev != nil && !proto.Equal(ev.PrevKv, prev) || ev.Kv.ModRevision < w.position.Load() {
				return fmt.Errorf("it gets %v after %v and revision %d", ev, prev, w.position.Load())
			}
			last[string(ev.Kv.Key)] = ev.Kv
			w.position.Store(ev.Kv.ModRevision)
		}
	}
}

// contend has several clients of each application write without pause through the same nodes, until stop is called.
// acks reports the transactions of the application with disjoint ranges to a waiting receiver.
func contend(loads *sideLoads, apps []*application, rng *rand.Rand, nodes ...*Node) (acks <-chan struct{}, stop func()) {
	var stopped atomic.Bool
	acked := make(chan struct{})
	for i, a := range apps {
		for range 2 * len(a.prefixes) {
			n := oneOf(rng, nodes...)
			loads.wg.Go(func() {
				for !stopped.Load() {
					ctx, cancel := context.WithTimeout(loads.ctx, 3*time.Second)
					err := a.write(ctx, n)
					if cancel(); err != nil || len(a.prefixes) == 1 { // within one range, a client would outrun all others
						time.Sleep(10*time.Millisecond + 10*a.run.opt.Delay)
					} else if i == 1 {
						select {
						case acked <- struct{}{}:
						default:
						}
					}
				}
			})
		}
	}
	return acked, func() { stopped.Store(true) }
}
