package sim

// This file has the workload whose recoveries TestSwarm checks, and its model.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/history"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

const (
	transfersPrefix = "t/"
	idleKey         = "t/idle"
	openingBalance  = 100
)

// The keys of the workload. Each group is only ever written or deleted as a whole.
var (
	accountKeys = numberedKeys("t/account/", 6)
	wideGroup   = numberedKeys("t/bulk/", 12)  // in two ranges
	narrowGroup = numberedKeys("t/chunk/", 12) // in one range, but deleted in pieces if the thresholds are lowered
	leasedGroup = []string{accountKeys[0] + "/leased", accountKeys[5] + "/leased"}

	transfersSplits = []string{accountKeys[2], accountKeys[4], wideGroup[6], idleKey}
)

func numberedKeys(prefix string, count int) (keys []string) {
	for i := range count {
		keys = append(keys, fmt.Sprintf("%s%02d", prefix, i))
	}
	return keys
}

// storedValue is what a recovery must keep of a key.
type storedValue struct {
	value      string
	mod, lease int64
}

// storeState has the live keys of the workload.
type storeState map[string]storedValue

// sentWrite is a write as its client knows it. The values of each write are unique.
type sentWrite struct {
	puts    []*pb.PutRequest
	deletes []string
	began   time.Time

	answered time.Time // zero without a response
	revision int64     // 0 if it wrote nothing, or has no response
}

// openAt reports whether the write had been sent at some time, but not answered.
func (w *sentWrite) openAt(at time.Time) bool {
	return !w.began.After(at) && (w.answered.IsZero() || !w.answered.Before(at))
}

// transfers moves money between accounts in different ranges, beside revocations, large deletes, puts and splits.
type transfers struct {
	run *swarmRun

	mu       sync.Mutex
	writes   []*sentWrite // guarded by mu, with their responses
	versions archive      // guarded by mu
}

// openAccounts creates the ranges and the accounts. It leaves one range idle since before a compaction.
func (r *swarmRun) openAccounts() *transfers {
	x := &transfers{run: r, versions: archive{}}
	for _, key := range transfersSplits {
		r.expect(repairedWithin, "a split at "+key, func(context.Context) error {
			err := r.c.Split(r.anyNode().index, key)
			if d := r.rangeAt(key); d != nil && string(d.Span.Start) == string(addressed(history.Span{Key: key}).Start) {
				return nil
			}
			return errors.Join(errors.New("no range starts there"), err)
		})
	}
	for _, keys := range [][]string{{idleKey}, accountKeys} {
		r.expect(servedWithin, fmt.Sprint(keys, " are written"), func(ctx context.Context) error {
			return x.fill(ctx, r.anyNode(), keys, 0)
		})
	}
	r.expect(servedWithin, "a compaction", func(ctx context.Context) error { return x.compact(ctx, r.anyNode()) })
	return x
}

// start runs the clients until the result is stopped.
func (x *transfers) start() *sideLoads {
	r := x.run
	loads := newSideLoads(r.c)
	loads.loops = r.rng.Uint64N(1 << 20) // so that each start has other random sources
	for range 2 {
		loads.every(150*time.Millisecond, x.transfer)
	}
	loads.every(100*time.Millisecond, func(ctx context.Context, n *Node, rng *rand.Rand) {
		_ = x.fill(ctx, n, []string{oneOf(rng, accountKeys...) + "/plain"}, 0)
	})
	loads.every(500*time.Millisecond, func(ctx context.Context, n *Node, rng *rand.Rand) {
		x.fillAndDelete(ctx, n, rng, oneOf(rng, wideGroup, narrowGroup))
	})
	loads.every(500*time.Millisecond, x.leaseAndRevoke)
	loads.every(4*time.Second, func(_ context.Context, n *Node, rng *rand.Rand) {
		_ = r.c.Split(n.index, oneOf(rng, slices.Concat(accountKeys, wideGroup[:6])...))
	})
	return loads
}

// record sends a write. send returns its revision, or 0 if it wrote nothing.
func (x *transfers) record(w *sentWrite, send func() (revision int64, err error)) error {
	w.began = time.Now()
	x.mu.Lock()
	x.writes = append(x.writes, w)
	x.mu.Unlock()
	revision, err := send()
	if err != nil {
		return err
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	w.answered, w.revision = time.Now(), revision
	return nil
}

func (x *transfers) putIf(ctx context.Context, n *Node, compares []*pb.Compare, puts []*pb.PutRequest) error {
	txn := &pb.TxnRequest{Compare: compares}
	for _, put := range puts {
		txn.Success = append(txn.Success, asRequestOp(put))
	}
	return x.record(&sentWrite{puts: puts}, func() (int64, error) {
		resp, err := x.run.at(n).kv().Txn(ctx, txn)
		if !resp.GetSucceeded() {
			return 0, err
		}
		return resp.Header.Revision, err
	})
}

// newPut returns a put of a balance, which is followed by a number that no other put has.
func (x *transfers) newPut(key string, balance int, lease int64) *pb.PutRequest {
	return &pb.PutRequest{Key: []byte(key), Value: fmt.Append(nil, balance, x.run.w.values.Add(1)), Lease: lease}
}

func balanceIn(value string) (balance int) {
	_, _ = fmt.Sscan(value, &balance) // a missing account has no money
	return balance
}

func (x *transfers) fill(ctx context.Context, n *Node, keys []string, lease int64) error {
	var puts []*pb.PutRequest
	for _, key := range keys {
		puts = append(puts, x.newPut(key, openingBalance, lease))
	}
	return x.putIf(ctx, n, nil, puts)
}

func (x *transfers) transfer(ctx context.Context, n *Node, rng *rand.Rand) {
	var compares []*pb.Compare
	var puts []*pb.PutRequest
	amount := 1 + rng.IntN(20)
	for _, i := range rng.Perm(len(accountKeys))[:2] {
		resp, err := x.run.at(n).kv().Range(ctx, &pb.RangeRequest{Key: []byte(accountKeys[i])})
		if err != nil || len(resp.Kvs) == 0 {
			return
		}
		kv := resp.Kvs[0]
		unchanged := &pb.Compare_ModRevision{ModRevision: kv.ModRevision}
		compares = append(compares, &pb.Compare{Key: kv.Key, Target: pb.Compare_MOD, TargetUnion: unchanged})
		puts = append(puts, x.newPut(accountKeys[i], balanceIn(string(kv.Value))+amount, 0))
		amount = -amount
	}
	_ = x.putIf(ctx, n, compares, puts)
}

func (x *transfers) fillAndDelete(ctx context.Context, n *Node, rng *rand.Rand, group []string) {
	if x.fill(ctx, n, group, 0) != nil {
		return
	}
	time.Sleep(time.Duration(rng.IntN(200)) * time.Millisecond)
	req := &pb.DeleteRangeRequest{Key: []byte(group[0]), RangeEnd: []byte(group[len(group)-1] + "0")}
	_ = x.record(&sentWrite{deletes: group}, func() (int64, error) {
		resp, err := x.run.at(n).kv().DeleteRange(ctx, req)
		if resp.GetDeleted() == 0 {
			return 0, err
		}
		return resp.Header.Revision, err
	})
}

// leaseAndRevoke leaves its lease behind after an error. That does not expire during the run.
func (x *transfers) leaseAndRevoke(ctx context.Context, n *Node, rng *rand.Rand) {
	leases := x.run.at(n).lease()
	granted, err := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 3600})
	if err != nil || x.fill(ctx, n, leasedGroup, granted.ID) != nil {
		return
	}
	time.Sleep(time.Duration(rng.IntN(200)) * time.Millisecond)
	_ = x.record(&sentWrite{deletes: leasedGroup}, func() (int64, error) {
		_, err := leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: granted.ID})
		return 0, err
	})
}

// list reads the keys of the workload.
func (x *transfers) list(ctx context.Context, n *Node) (state storeState, revision int64, err error) {
	span := prefixSpan(transfersPrefix)
	resp, err := x.run.at(n).kv().Range(ctx, &pb.RangeRequest{Key: []byte(span.Key), RangeEnd: []byte(span.End)})
	return stateOf(resp.GetKvs()), resp.GetHeader().GetRevision(), err
}

func stateOf(kvs []*mvccpb.KeyValue) storeState {
	state := storeState{}
	for _, kv := range kvs {
		state[string(kv.Key)] = storedValue{string(kv.Value), kv.ModRevision, kv.Lease}
	}
	return state
}

// collect archives the history, and returns a revision up to which the archive is complete.
func (x *transfers) collect(ctx context.Context, n *Node) (int64, error) {
	_, revision, err := x.list(ctx, n) // some replica of each range has applied what it returns
	found := archive{}
	for _, member := range x.run.c.staying() {
		err = errors.Join(err, found.collectFrom(ctx, member))
	}
	maps.DeleteFunc(found, func(k archiveKey, _ archived) bool { return !strings.HasPrefix(k.key, transfersPrefix) })
	x.mu.Lock()
	defer x.mu.Unlock()
	maps.Copy(x.versions, found)
	return revision, err
}

func (x *transfers) compact(ctx context.Context, n *Node) error {
	revision, err := x.collect(ctx, n)
	if err != nil {
		return err
	}
	x.run.w.compactAsked.Store(revision)
	_, err = x.run.at(n).kv().Compact(ctx, &pb.CompactionRequest{Revision: revision, Physical: true})
	return unless(err, rpctypes.ErrGRPCCompacted)
}

// acknowledged returns the revision of each key's last write that was answered before some time.
func (x *transfers) acknowledged(before time.Time) map[string]int64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	newest := map[string]int64{}
	for _, w := range x.writes {
		if w.revision == 0 || !w.answered.Before(before) {
			continue
		}
		for _, put := range w.puts {
			newest[string(put.Key)] = max(newest[string(put.Key)], w.revision)
		}
		for _, key := range w.deletes {
			newest[key] = max(newest[key], w.revision)
		}
	}
	return newest
}

// checkWhole returns an error if a state has a part of a transfer, a delete or a revocation.
func (s storeState) checkWhole() error {
	sum, opened := 0, false
	for _, key := range accountKeys {
		sum += balanceIn(s[key].value)
		opened = opened || s[key].mod != 0
	}
	if want := openingBalance * len(accountKeys); opened && sum != want {
		return fmt.Errorf("the accounts have %d instead of %d: %v", sum, want, s)
	}
	for _, group := range [][]string{wideGroup, narrowGroup, leasedGroup} {
		if slices.ContainsFunc(group, func(key string) bool { return s[key].mod != s[group[0]].mod }) {
			return fmt.Errorf("the keys %v are from different revisions: %v", group, s)
		}
	}
	return nil
}

// revisionOf returns the newest revision at which the model equals a state that was recovered from the disks of some time.
func (x *transfers) revisionOf(got storeState, imaged time.Time) (revision int64, err error) {
	if err := got.checkWhole(); err != nil {
		return 0, err
	}
	changes, inDoubt := x.historyFor(got, imaged)
	model, lastPuts := storeState{}, storeState{}
	matches := func() bool {
		for _, key := range slices.Concat(slices.Collect(maps.Keys(model)), slices.Collect(maps.Keys(got))) {
			// checkWhole has seen to it that a group is deleted or kept as a whole.
			eitherWay := inDoubt[key] && (got[key] == storedValue{} || got[key] == lastPuts[key])
			if got[key] != model[key] && !eitherWay {
				return false
			}
		}
		return true
	}
	found := matches()
	for _, at := range slices.Sorted(maps.Keys(changes)) {
		for key, value := range changes[at] {
			model[key] = value
			if value.mod != 0 {
				lastPuts[key] = value
			}
		}
		if matches() {
			revision, found = at, true
		}
	}
	if !found {
		return 0, fmt.Errorf("no revision has the state %v", got)
	}
	return revision, nil
}

// historyFor returns the changes of each revision, with the zero value for a deletion. The cluster has gone on after the
// images were taken, but a write that had no response by then may have either outcome. So such puts count if the state has
// one of their values, and inDoubt has the keys of such deletions.
func (x *transfers) historyFor(got storeState, imaged time.Time) (changes map[int64]storeState, inDoubt map[string]bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	changes, inDoubt = map[int64]storeState{}, map[string]bool{}
	change := func(at int64, key string, to storedValue) {
		if changes[at] == nil {
			changes[at] = storeState{}
		}
		changes[at][key] = to
	}
	openValues := map[string]bool{}
	for _, w := range x.writes {
		if !w.openAt(imaged) {
			continue
		}
		for _, key := range w.deletes {
			inDoubt[key] = true
		}
		at := w.revisionIn(got)
		for _, put := range w.puts {
			openValues[string(put.Value)] = true
			if at != 0 {
				change(at, string(put.Key), storedValue{string(put.Value), at, put.Lease})
			}
		}
	}
	for _, v := range x.versions {
		if v.Deleted {
			change(v.Mod, v.Key, storedValue{})
		} else if !openValues[v.Value] {
			change(v.Mod, v.Key, storedValue{v.Value, v.Mod, v.Lease})
		}
	}
	return changes, inDoubt
}

// revisionIn returns the revision at which a state has one of the write's values, or 0.
func (w *sentWrite) revisionIn(s storeState) int64 {
	for _, put := range w.puts {
		if have := s[string(put.Key)]; have.value == string(put.Value) {
			return have.mod
		}
	}
	return 0
}
