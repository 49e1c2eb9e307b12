package chaos

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/e2e/proc"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	calm    = flag.Bool("chaos.calm", false, "the bank: kill nobody, and judge retries and latencies instead")
	tellers = flag.Int("chaos.tellers", 10, "the bank: clients that move money")
)

// accounts has one key in each of the five ranges that bankSplits makes. TestKillNodes has only four ranges.
var accounts = []string{"a", "g", "n", "u", "w"}

const (
	bankSplits = "f,m,t,v"
	opening    = 1000 // the balance of each account at the start
)

// bank has money in accounts in five ranges. Tellers move it in transactions and sum it up at one revision.
type bank struct {
	*clients
	mu        sync.Mutex
	latencies []time.Duration // guarded by mu: of transfers with an answer
	moved     int             // guarded by mu
	// Guarded by mu: transfers refused because a balance had changed since it was read.
	refused int
	counted int      // guarded by mu
	wrong   []string // guarded by mu
}

// teller is a client of the bank.
type teller struct {
	*worker
	b *bank
}

// TestBank moves money between accounts in five ranges while nodes are killed. The transactions compare the
// balances with those that were read. The sum of all accounts has to be the same at all times.
//
//longtest:search -chaos.duration=30s
func TestBank(t *testing.T) {
	longtest.Skip(t)
	seed := begin(t)
	c := startClusterAt(t, bankSplits)
	rec := history.NewRecorder(nil)
	b := &bank{clients: newClients(rec)}
	b.open(t, c)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	for i := range *tellers + 3 {
		w, err := b.worker(i, c.Endpoints()...)
		if err != nil {
			t.Fatal(err)
		}
		w.rng = rand.New(rand.NewPCG(seed, uint64(i)))
		do := (&teller{w, b}).transfer
		if i >= *tellers {
			do = (&teller{w, b}).count
		}
		b.wg.Go(func() {
			defer func() { _ = w.cli.Close() }()
			for ctx.Err() == nil {
				if do() != nil {
					time.Sleep(10 * time.Millisecond)
				}
			}
		})
	}
	kills := 0
	if *calm {
		time.Sleep(*duration)
	} else {
		kills = len(killLoop(t, rand.New(rand.NewPCG(seed, 0)), c, b.clients))
	}
	stop()
	b.wg.Wait()
	b.judge(t, c, kills)
}

// open fills the accounts.
func (b *bank) open(t *testing.T, c *proc.Cluster) {
	t.Helper()
	w, err := b.worker(-1, c.Endpoints()...)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = w.cli.Close() }()
	op := history.Op{Kind: history.Put, Key: accounts[0], Value: b.note(opening)}
	for _, a := range accounts[1:] {
		op.More = append(op.More, history.KV{Key: a, Value: b.note(opening)})
	}
	if _, err := (&teller{w, b}).do(op); err != nil {
		t.Fatalf("the bank does not open: %v", err)
	}
}

// note returns a value with a balance. Each value is written only once.
func (b *bank) note(balance int) string { return fmt.Sprintf("%d #%d", balance, b.next.Add(1)) }

func (b *bank) balance(kv *mvccpb.KeyValue) int {
	text, _, _ := strings.Cut(string(kv.Value), " ")
	n, err := strconv.Atoi(text)
	if err != nil {
		b.accuse("account %s holds %q", kv.Key, kv.Value)
	}
	return n
}

func (b *bank) accuse(format string, args ...any) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.wrong = append(b.wrong, fmt.Sprintf(format, args...))
}

// do records an operation and executes it.
func (t *teller) do(op history.Op) (history.Op, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	op.Client = t.id
	op = t.rec.Begin(op)
	err := t.worker.do(ctx, &op)
	if op.Outcome = outcome(&op, err); err != nil {
		op.Error = err.Error()
	}
	op = t.rec.End(op)
	t.clients.count(&op)
	return op, err
}

// transfer moves money between accounts. If a balance has changed since it was read, transfer reads the
// balances again.
func (t *teller) transfer() error {
	p := t.rng.Perm(len(accounts))
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	from, to := accounts[p[0]], accounts[p[1]]
	resp, err := t.cli.Txn(ctx).Then(clientv3.OpGet(from), clientv3.OpGet(to)).Commit()
	if err != nil {
		return err
	}
	x, y := resp.Responses[0].GetResponseRange().GetKvs(), resp.Responses[1].GetResponseRange().GetKvs()
	if len(x) != 1 || len(y) != 1 {
		t.b.accuse("accounts %s and %s: %v, %v", from, to, x, y)
		return nil
	}
	amount := t.rng.IntN(t.b.balance(x[0]) + 1)
	op := history.Op{Kind: history.CAS, Key: from, IfMod: x[0].ModRevision, Value: t.b.note(t.b.balance(x[0]) - amount)}
	op.More = []history.KV{{Key: to, Value: t.b.note(t.b.balance(y[0]) + amount)}}
	op.IfMore = []history.KV{{Key: to, Mod: y[0].ModRevision}}
	began := time.Now()
	op, err = t.do(op)
	if err != nil {
		return err
	}
	t.b.mu.Lock()
	defer t.b.mu.Unlock()
	t.b.latencies = append(t.b.latencies, time.Since(began))
	if op.Changed {
		t.b.moved++
	} else {
		t.b.refused++
	}
	return nil
}

// count sums up all accounts at one revision.
func (t *teller) count() error {
	op, err := t.do(history.Op{Kind: history.Read, Key: "a", End: "z", Serializable: t.rng.IntN(4) == 0})
	if err != nil {
		return err
	}
	sum := 0
	for _, kv := range op.KVs {
		sum += t.b.balance(&mvccpb.KeyValue{Key: []byte(kv.Key), Value: []byte(kv.Value)})
	}
	if want := opening * len(accounts); sum != want && (len(op.KVs) > 0 || !op.Serializable) {
		t.b.accuse("the sum is %d, not %d: %+v", sum, want, op)
	}
	t.b.mu.Lock()
	t.b.counted++
	t.b.mu.Unlock()
	return nil
}

func (b *bank) judge(t *testing.T, c *proc.Cluster, kills int) {
	t.Helper()
	for i, n := range c.Nodes {
		w, err := b.worker(2000+i, n.Client)
		if err != nil {
			t.Fatal(err)
		}
		w.rng = rand.New(rand.NewPCG(0, 0))
		if err := (&teller{w, b}).count(); err != nil {
			t.Errorf("the last count at %s: %v", n.Name, err)
		}
		_ = w.cli.Close()
	}
	for _, text := range b.wrong[:min(len(b.wrong), 5)] {
		t.Error(text)
	}
	ops, _ := b.rec.Finish()
	for _, v := range history.Check(ops) {
		t.Error(v)
	}
	slices.Sort(b.latencies)
	n := len(b.latencies)
	if n == 0 || b.moved == 0 {
		t.Fatal("no money was moved")
	}
	longest := b.latencies[n-1]
	t.Logf("%d transfers, %d more found a balance changed; %d sums; p50 %v, p99 %v, longest %v; %d kills", b.moved, b.refused,
		b.counted, b.latencies[n/2], b.latencies[n*99/100], longest, kills)
	for text, n := range b.clients.mu.errors {
		t.Logf("%6d × %s", n, text)
	}
	if *calm {
		all, retried := metric(t, c, "pontoon_txn_transactions_total"), metric(t, c, "pontoon_txn_retried_total")
		t.Logf("%.0f transactions over ranges: %.2f %% needed one attempt", all, 100-100*retried/all)
		if longest > 5*time.Second {
			t.Errorf("a transaction took %v", longest)
		}
	}
}

// metric returns the sum of a counter over all nodes and labels.
func metric(t *testing.T, c *proc.Cluster, name string) (sum float64) {
	t.Helper()
	for _, n := range c.Nodes {
		resp, err := http.Get(n.Client + "/metrics")
		if err != nil {
			t.Error(err)
			continue
		}
		lines := bufio.NewScanner(resp.Body)
		for lines.Scan() {
			if rest, ok := strings.CutPrefix(lines.Text(), name); ok && (rest[0] == ' ' || rest[0] == '{') {
				v, err := strconv.ParseFloat(rest[strings.LastIndexByte(rest, ' ')+1:], 64)
				if err != nil {
					t.Error(err)
				}
				sum += v
			}
		}
		_ = resp.Body.Close()
	}
	return sum
}
