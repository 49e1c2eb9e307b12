package upgrade

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	tellers  = 48
	accounts = 256 // few enough for some transfers to conflict
	// roundPause leaves the ranges without locks for a moment, which a merge needs.
	roundPause = 200 * time.Millisecond
)

// bank moves money between accounts in different ranges. They start empty and may be overdrawn, so their sum is always
// zero. All tellers start a round at once, so that their transactions form batches even on a fast machine.
type bank struct {
	load    *load
	cluster *cluster
	rounds  atomic.Int64
	moved   atomic.Int64 // acknowledged transfers
}

// A teller counts its transfers in a receipt key, because the sum does not show one that is lost entirely.
type teller struct {
	*bank
	cli          *clientv3.Client
	rng          *rand.Rand
	receipt      string
	acknowledged int
}

func bankKey(kind string, i int) string {
	return fmt.Sprintf("%s/%s/%d", prefixes[i%len(prefixes)], kind, i)
}

// startBank adds the bank to a load, which stops it and reports its faults.
func (c *cluster) startBank(l *load) *bank {
	b, cli := &bank{load: l, cluster: c}, c.dial(l.endpoints)
	staff := make([]*teller, tellers)
	for i := range staff {
		staff[i] = &teller{bank: b, cli: cli, rng: rand.New(rand.NewPCG(1, uint64(i))), receipt: bankKey("receipt", i)}
	}
	audit := func() { l.request("audit", func(ctx context.Context) error { return b.audit(ctx, cli) }) }
	l.writing.Go(func() {
		for !l.over() && c.ctx.Err() == nil {
			var round sync.WaitGroup
			for _, t := range staff {
				round.Go(func() { l.request("transfer", t.transfer) })
			}
			time.Sleep(rand.N(pause)) // so that the audit meets locks
			audit()
			round.Wait()
			b.rounds.Add(1)
			time.Sleep(roundPause)
		}
		audit()
	})
	return b
}

// transfer is safe to repeat after an unknown outcome, because it compares every key that it writes.
func (t *teller) transfer(ctx context.Context) error {
	from, to, amount := 0, 0, 1+t.rng.IntN(100)
	for from%len(prefixes) == to%len(prefixes) {
		from, to = t.rng.IntN(accounts), t.rng.IntN(accounts)
	}
	keys := []string{t.receipt, bankKey("account", from), bankKey("account", to)}
	read, err := t.cli.Txn(ctx).Then(clientv3.OpGet(keys[0]), clientv3.OpGet(keys[1]), clientv3.OpGet(keys[2])).Commit()
	if err != nil {
		return err
	}
	var unchanged []clientv3.Cmp
	var puts []clientv3.Op
	values := make([]int, len(keys))
	for i, change := range []int{1, -amount, amount} {
		var revision int64
		if kvs := read.Responses[i].GetResponseRange().GetKvs(); len(kvs) > 0 {
			values[i], revision = t.number(kvs[0].Value), kvs[0].ModRevision
		}
		unchanged = append(unchanged, clientv3.Compare(clientv3.ModRevision(keys[i]), "=", revision))
		puts = append(puts, clientv3.OpPut(keys[i], strconv.Itoa(values[i]+change)))
	}
	if values[0] < t.acknowledged {
		t.load.fault("%s counts %d transfers, but %d were acknowledged", t.receipt, values[0], t.acknowledged)
	}
	resp, err := t.cli.Txn(ctx).If(unchanged...).Then(puts...).Commit()
	if err == nil && resp.Succeeded {
		t.acknowledged = values[0] + 1
		t.moved.Add(1)
	}
	return err
}

// audit sums up all accounts at one revision.
func (b *bank) audit(ctx context.Context, cli *clientv3.Client) error {
	var lists []clientv3.Op
	for _, prefix := range prefixes {
		lists = append(lists, clientv3.OpGet(prefix+"/account/", clientv3.WithPrefix()))
	}
	resp, err := cli.Txn(ctx).Then(lists...).Commit()
	if err != nil {
		return err
	}
	sum := 0
	for _, list := range resp.Responses {
		for _, kv := range list.GetResponseRange().GetKvs() {
			sum += b.number(kv.Value)
		}
	}
	if sum != 0 {
		b.load.fault("the accounts add up to %d at revision %d, want 0", sum, resp.Header.Revision)
	}
	return nil
}

func (b *bank) number(text []byte) int {
	n, err := strconv.Atoi(string(text))
	if err != nil {
		b.load.fault("the bank has read an invalid number: %v", err)
	}
	return n
}

// awaitBatches waits for a whole round, more transfers and more batches. No node may restart meanwhile.
func (b *bank) awaitBatches() {
	t := b.cluster.t
	t.Helper()
	rounds, moved, batches := b.rounds.Load(), b.moved.Load(), b.batches()
	end := time.Now().Add(2 * repeatFor)
	for b.rounds.Load() < rounds+2 || b.moved.Load() < moved+tellers || b.batches() == batches {
		if time.Now().After(end) {
			t.Fatalf("the bank has made only %d transfers and %d batches: %s", b.moved.Load()-moved, b.batches()-batches, b.load.summary())
		}
		time.Sleep(roundPause)
	}
	t.Logf("the bank has made %d transfers and %d batches", b.moved.Load()-moved, b.batches()-batches)
}

var batchCount = regexp.MustCompile(`(?m)^pontoon_txn_batch_size_count (\d+)$`)

// batches returns how many batches the nodes have coordinated since their last start.
func (b *bank) batches() (sum int) {
	for _, n := range b.cluster.Nodes {
		resp, err := http.Get(n.Client + "/metrics")
		if err != nil {
			b.cluster.t.Fatal(err)
		}
		metrics, err := io.ReadAll(resp.Body)
		_ = resp.Body.Close()
		match := batchCount.FindSubmatch(metrics)
		if match == nil {
			b.cluster.t.Fatalf("the metrics of %s lack %s: %v", n.Name, batchCount, err)
		}
		sum += b.number(match[1])
	}
	return sum
}
