package applications

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	mathrand "math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const accounts, tellers = 4, 4

// bank is a workload of contended cross-range Txns. Each moves one unit between two accounts and writes a receipt, so
// the receipts determine the balances.
type bank struct {
	s      *store
	client *clientv3.Client
	prefix string
	stops  []func()

	transfers, events progress
	conflicts         atomic.Int64
	damaged           atomic.Bool // its ranges were lost, so Txns may be missing or partly applied

	mu       sync.Mutex
	outcomes map[string]int64 // by receipt: the revision of an acknowledged Txn, or 0 if its comparison failed
	watched  map[string]int64 // the version of each key, according to the watch
}

// bankSplits returns the boundaries that put the accounts into two ranges, and the receipts into a third.
func bankSplits(prefix string) []string { return []string{prefix + "account/2", prefix + "receipt/"} }

// startBank replaces the keys of a prefix with a new bank, and runs it until stop or check is called.
func startBank(s *store, client *clientv3.Client, prefix string) *bank {
	b := &bank{s: s, client: client, prefix: prefix, outcomes: map[string]int64{}, watched: map[string]int64{}}
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	cleared, err := client.Delete(ctx, prefix, clientv3.WithPrefix())
	must(s.t, err)
	for i := range accounts {
		_, err := client.Put(ctx, fmt.Sprint(prefix, "account/", i), "0")
		must(s.t, err)
	}
	var watcher sync.WaitGroup
	s.t.Cleanup(watcher.Wait)
	watcher.Go(func() { b.watch(s.t.Context(), cleared.Header.Revision+1) })
	for range tellers {
		b.stops = append(b.stops, s.repeat(20*time.Millisecond, b.transfer))
	}
	return b
}

func (b *bank) stop() {
	for _, stop := range b.stops {
		stop()
	}
}

func (b *bank) violated(format string, args ...any) {
	if !b.damaged.Load() {
		b.s.t.Errorf("%s: %s", b.prefix, fmt.Sprintf(format, args...))
	}
}

func (b *bank) balance(account *mvccpb.KeyValue) int {
	n, err := strconv.Atoi(string(account.Value))
	if err != nil {
		b.violated("invalid balance: %v", account)
	}
	return n
}

func (b *bank) transfer(ctx context.Context, _ int) {
	read, err := b.client.Get(ctx, b.prefix+"account/", clientv3.WithPrefix())
	if err != nil {
		b.transfers.record(err)
		return
	}
	sum := 0
	for _, account := range read.Kvs {
		sum += b.balance(account)
	}
	if len(read.Kvs) != accounts || sum != 0 {
		b.violated("the accounts do not balance at revision %d: %v", read.Header.Revision, read.Kvs)
		return
	}
	order := mathrand.Perm(accounts)
	from, to, receipt := read.Kvs[order[0]], read.Kvs[order[1]], b.prefix+"receipt/"+rand.Text()
	resp, err := b.client.Txn(ctx).If(
		clientv3.Compare(clientv3.ModRevision(string(from.Key)), "=", from.ModRevision),
		clientv3.Compare(clientv3.ModRevision(string(to.Key)), "=", to.ModRevision),
	).Then(
		clientv3.OpPut(string(from.Key), fmt.Sprint(b.balance(from)-1)),
		clientv3.OpPut(string(to.Key), fmt.Sprint(b.balance(to)+1)),
		clientv3.OpPut(receipt, fmt.Sprintf("%s %s", from.Key, to.Key)),
	).Commit()
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case err != nil:
		b.transfers.record(err)
	case resp.Succeeded:
		b.outcomes[receipt] = resp.Header.Revision
		b.transfers.record(nil)
	default:
		b.outcomes[receipt] = 0
		b.conflicts.Add(1)
	}
}

// watch expects every version of every key, in order. An open watch outlasts the recovery of other ranges.
func (b *bank) watch(ctx context.Context, revision int64) {
	var err error
	for resp := range b.client.Watch(clientv3.WithRequireLeader(ctx), b.prefix, clientv3.WithPrefix(), clientv3.WithRev(revision)) {
		err = resp.Err()
		b.mu.Lock()
		for _, e := range resp.Events {
			key := string(e.Kv.Key)
			if e.Kv.ModRevision < revision || e.Kv.Version != b.watched[key]+1 {
				b.violated("event %v follows revision %d and version %d", e, revision, b.watched[key])
			}
			revision, b.watched[key] = e.Kv.ModRevision, e.Kv.Version
			b.events.record(nil)
		}
		b.mu.Unlock()
	}
	if ctx.Err() == nil {
		b.violated("the watch ended after revision %d: %v", revision, err)
	}
}

// check stops the bank, and compares the stored keys with the responses and events that its clients got.
func (b *bank) check() {
	b.stop()
	var stored *clientv3.GetResponse
	b.s.await("the events of "+b.prefix, 30*time.Second, func(ctx context.Context) (err error) {
		if stored, err = b.client.Get(ctx, b.prefix, clientv3.WithPrefix()); err != nil {
			return err
		}
		versions := map[string]int64{}
		for _, kv := range stored.Kvs {
			versions[string(kv.Key)] = kv.Version
		}
		b.mu.Lock()
		defer b.mu.Unlock()
		if !maps.Equal(versions, b.watched) {
			return fmt.Errorf("the %d watched keys differ from the %d stored ones", len(b.watched), len(versions))
		}
		return nil
	})
	revisions, balances := map[string]int64{}, map[string]int{}
	for _, receipt := range stored.Kvs[accounts:] {
		revisions[string(receipt.Key)] = receipt.ModRevision
		from, to, _ := strings.Cut(string(receipt.Value), " ")
		balances[from]--
		balances[to]++
	}
	for _, account := range stored.Kvs[:accounts] {
		if want := balances[string(account.Key)]; b.balance(account) != want {
			b.violated("%s is %s, but its receipts add up to %d", account.Key, account.Value, want)
		}
	}
	for receipt, want := range b.outcomes {
		if revisions[receipt] != want {
			b.violated("%s has revision %d, want %d", receipt, revisions[receipt], want)
		}
	}
	b.s.t.Logf("%s: %d transfers, %d conflicts", b.prefix, len(revisions), b.conflicts.Load())
}

// awaitContention waits for some more transfers and conflicts.
func (b *bank) awaitContention() {
	transfers, conflicts := b.transfers.count()+5, b.conflicts.Load()+5
	b.s.await("contended transfers in "+b.prefix, 3*pauseMax, func(context.Context) error {
		if b.transfers.count() < transfers || b.conflicts.Load() < conflicts {
			return fmt.Errorf("%d conflicts, %v", b.conflicts.Load(), &b.transfers)
		}
		return nil
	})
}
