package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/history"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// BankOptions are the parameters of a Bank. The zero value of a field means its default.
type BankOptions struct {
	Clients int // clients that move money (default 10)
	Readers int // clients that sum it up (default 3)
	// Blind has each client redistribute all the money in one transaction without conditions. So no
	// transaction fails because of its compares, and any two of them conflict.
	Blind bool
	// Think is the average pause of a client between two transfers (default 2 ms).
	Think time.Duration
	// Timeout is the timeout of a request (default 10 s).
	Timeout time.Duration
	// Prefix is the byte with which the accounts begin. They then lie beside a workload, in ranges that are
	// split off for them. By default they are keys of the workload, which must not be used otherwise.
	Prefix string
}

// Bank moves money between accounts, with one transaction per transfer. Each account lies in a range of its
// own. Meanwhile readers sum up all accounts at one revision. The sum is always the same.
type Bank struct {
	c        *Cluster
	opt      BankOptions
	accounts []string
	span     history.Span // has the accounts and no other keys
	rec      *history.Recorder
	values   atomic.Int64
	opened   int64 // the revision at which all accounts were filled
	stop     chan struct{}
	wg       sync.WaitGroup

	mu        sync.Mutex
	latencies []time.Duration // guarded by mu: transactions of completed transfers
	moved     int             // guarded by mu
	refused   int             // guarded by mu: transfers refused because a balance had changed
	counted   int             // guarded by mu
	failed    map[string]int  // guarded by mu: by error
	wrong     []string        // guarded by mu
}

// opening is the balance of each account at the start.
const opening = 1000

// OpenBank fills the accounts and starts the clients. There is one account in each of the cluster's first
// five ranges.
func (c *Cluster) OpenBank(opt BankOptions) *Bank {
	c.t.Helper()
	if opt.Clients == 0 {
		opt.Clients = 10
	}
	if opt.Readers == 0 {
		opt.Readers = 3
	}
	if opt.Think == 0 {
		opt.Think = 2 * time.Millisecond
	}
	if opt.Timeout == 0 {
		opt.Timeout = 10 * time.Second
	}
	b := &Bank{
		c: c, opt: opt, rec: history.NewRecorder(nil), stop: make(chan struct{}), failed: map[string]int{},
	}
	b.span = history.Span{Key: keysStart, End: keysEnd}
	if opt.Prefix != "" {
		b.span = history.Span{Key: opt.Prefix, End: string(opt.Prefix[0] + 1)}
		for i := range 5 {
			b.accounts = append(b.accounts, fmt.Sprintf("%s%d", opt.Prefix, i))
			c.Eventually(ProgressWithin, "the bank's ranges", func() error { return c.Split(1, b.accounts[i]) })
		}
	}
	for i, last := 0, -1; i < Keys && len(b.accounts) < 5; i++ {
		if r := c.RangeOf(i); r != last {
			last = r
			b.accounts = append(b.accounts, Key(i))
		}
	}
	teller := b.teller(-1)
	c.Eventually(ProgressWithin, "the bank opens", func() error {
		balances := make([]int, len(b.accounts))
		for i := range balances {
			balances[i] = opening
		}
		return teller.redistribute(b.accounts, balances)
	})
	b.opened = teller.newest
	for i := range opt.Clients {
		t := b.teller(i)
		b.wg.Go(func() { t.loop(opt.Think, t.transfer) })
	}
	for i := range opt.Readers {
		t := b.teller(1000 + i)
		b.wg.Go(func() { t.loop(opt.Think, t.count) })
	}
	return b
}

// teller is one client of a bank; it belongs to one goroutine.
type teller struct {
	*Bank
	id, node int
	rng      *rand.Rand
	newest   int64 // the greatest revision that it saw
}

func (b *Bank) teller(id int) *teller {
	return &teller{Bank: b, id: id, node: max(id, 0)%b.c.Size() + 1, rng: rand.New(rand.NewPCG(b.c.Seed(), uint64(5000+id)))}
}

func (t *teller) loop(think time.Duration, do func() error) {
	for {
		select {
		case <-t.stop:
			return
		case <-time.After(time.Duration(t.rng.ExpFloat64() * float64(think))):
		}
		err := do()
		if err == nil {
			continue
		}
		t.mu.Lock()
		t.failed[err.Error()]++
		t.mu.Unlock()
		t.node = 1 + t.rng.IntN(t.c.Size())
		time.Sleep(20 * time.Millisecond) // if a node refuses at once, do not fill the history with refusals
	}
}

// account is a balance as a client read it.
type account struct {
	key     string
	balance int
	mod     int64
}

// transfer moves money from one account to another. If a balance has changed meanwhile, transfer reads the
// balances again.
func (t *teller) transfer() error {
	if t.opt.Blind {
		balances, left := make([]int, len(t.accounts)), opening*len(t.accounts)
		for i := range balances[1:] {
			balances[i] = t.rng.IntN(left + 1)
			left -= balances[i]
		}
		balances[len(balances)-1] = left
		return t.redistribute(t.accounts, balances)
	}
	for {
		p := t.rng.Perm(len(t.accounts))
		from, to, err := t.readTwo(t.accounts[p[0]], t.accounts[p[1]])
		if err != nil {
			return err
		}
		amount := t.rng.IntN(from.balance + 1)
		op := history.Op{Kind: history.CAS, Key: from.key, IfMod: from.mod, Value: t.note(from.balance - amount)}
		op.More = []history.KV{{Key: to.key, Value: t.note(to.balance + amount)}}
		op.IfMore = []history.KV{{Key: to.key, Mod: to.mod}}
		moved, err := t.txn(op)
		if err != nil || moved {
			return err
		}
		select {
		case <-t.stop:
			return nil
		default:
		}
	}
}

// note returns a value with a balance. Each value is written only once.
func (b *Bank) note(balance int) string { return fmt.Sprintf("%d #%d", balance, b.values.Add(1)) }

func (t *teller) redistribute(accounts []string, balances []int) error {
	op := history.Op{Kind: history.Put, Key: accounts[0], Value: t.note(balances[0])}
	for i, a := range accounts[1:] {
		op.More = append(op.More, history.KV{Key: a, Value: t.note(balances[i+1])})
	}
	_, err := t.txn(op)
	return err
}

// txn executes a Put or CAS. It reports whether it took effect.
func (t *teller) txn(op history.Op) (done bool, err error) {
	r := &pb.TxnRequest{Success: []*pb.RequestOp{opPut(op.Key, op.Value)}}
	if op.Kind == history.CAS {
		for _, cond := range append([]history.KV{{Key: op.Key, Mod: op.IfMod}}, op.IfMore...) {
			r.Compare = append(r.Compare, modIs(cond.Key, cond.Mod))
			r.Failure = append(r.Failure, opGet(history.Span{Key: cond.Key}))
		}
	}
	for _, kv := range op.More {
		r.Success = append(r.Success, opPut(kv.Key, kv.Value))
	}
	ctx, cancel := context.WithTimeout(context.Background(), t.opt.Timeout)
	defer cancel()
	op.Client = t.id
	op = t.rec.Begin(op)
	began := time.Now()
	resp, err := t.c.Node(t.node).KV().Txn(ctx, r)
	took := time.Since(began)
	if op.Outcome = outcome(&op, err); err == nil {
		op.Revision, op.Changed = resp.Header.Revision, resp.Succeeded
		if !op.Changed {
			for _, a := range resp.Responses {
				op.KVs = append(op.KVs, kvs(a.GetResponseRange().GetKvs()...)...)
			}
		}
	}
	t.rec.End(op)
	if err != nil {
		return false, err
	}
	t.newest = max(t.newest, op.Revision)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.latencies = append(t.latencies, took)
	if op.Changed {
		t.moved++
	} else {
		t.refused++
	}
	return op.Changed, nil
}

// readTwo reads two balances, in one transaction or one after the other.
func (t *teller) readTwo(a, b string) (x, y account, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), t.opt.Timeout)
	defer cancel()
	kv := t.c.Node(t.node).KV()
	var found []*mvccpb.KeyValue
	if t.rng.IntN(2) == 0 {
		resp, err := kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{opGet(history.Span{Key: a}), opGet(history.Span{Key: b})}})
		if err != nil {
			return x, y, err
		}
		for _, r := range resp.Responses {
			found = append(found, r.GetResponseRange().GetKvs()...)
		}
	} else {
		for _, key := range []string{a, b} {
			resp, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte(key)})
			if err != nil {
				return x, y, err
			}
			found = append(found, resp.Kvs...)
		}
	}
	if len(found) != 2 || string(found[0].Key) != a || string(found[1].Key) != b {
		t.accuse("node %d: read of %s and %s: %v", t.node, a, b, found)
		return x, y, fmt.Errorf("an account is missing")
	}
	return t.account(found[0]), t.account(found[1]), nil
}

func (b *Bank) account(kv *mvccpb.KeyValue) account {
	balance, _, _ := strings.Cut(string(kv.Value), " ")
	n, err := strconv.Atoi(balance)
	if err != nil {
		b.accuse("account %s holds %q", kv.Key, kv.Value)
	}
	return account{key: string(kv.Key), balance: n, mod: kv.ModRevision}
}

func (b *Bank) accuse(format string, args ...any) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.wrong = append(b.wrong, fmt.Sprintf(format, args...))
}

// count sums up all accounts. It reads the current revision, a past one, or what one node has, or it uses a
// transaction.
func (t *teller) count() error {
	ctx, cancel := context.WithTimeout(context.Background(), t.opt.Timeout)
	defer cancel()
	op := t.rec.Begin(history.Op{Client: t.id, Kind: history.Read, Key: t.span.Key, End: t.span.End})
	kv := t.c.Node(t.node).KV()
	var found []*mvccpb.KeyValue
	var header *pb.ResponseHeader
	if kind := t.rng.IntN(5); kind == 0 {
		r := &pb.TxnRequest{}
		for _, a := range t.accounts {
			r.Success = append(r.Success, opGet(history.Span{Key: a}))
		}
		resp, err := kv.Txn(ctx, r)
		if err != nil {
			return err
		}
		header = resp.Header
		for _, a := range resp.Responses {
			found = append(found, a.GetResponseRange().GetKvs()...)
		}
	} else {
		r := &pb.RangeRequest{Key: []byte(t.span.Key), RangeEnd: []byte(t.span.End), Serializable: kind == 1}
		if kind == 2 && t.newest > t.opened {
			r.Revision = t.newest - t.rng.Int64N(min(200, t.newest-t.opened))
		}
		op.Serializable, op.At = r.Serializable, r.Revision
		resp, err := kv.Range(ctx, r)
		if err != nil {
			return err
		}
		header, found = resp.Header, resp.Kvs
	}
	op.Outcome, op.Revision, op.KVs = history.OK, header.Revision, kvs(found...)
	if op = t.rec.End(op); !op.Serializable {
		t.newest = max(t.newest, op.Revision)
	}
	sum := 0
	for _, kv := range found {
		sum += t.account(kv).balance
	}
	// A serializable read "may be stale", and so precede the opening of the accounts.
	if len(found) > 0 && sum != opening*len(t.accounts) || len(found) == 0 && !op.Serializable {
		t.accuse("node %d: the sum is %d, not %d: %+v", t.node, sum, opening*len(t.accounts), op)
	}
	t.mu.Lock()
	t.counted++
	t.mu.Unlock()
	return nil
}

// BankReport has the numbers of a Bank.
type BankReport struct {
	Moved, Refused, Counted int // transfers; transfers that found a changed balance; sums
	Median, P99, Longest    time.Duration
	Failed                  map[string]int // by error
}

// CloseBank lets every client finish and sums up once more on every node. It fails the test if anything was
// wrong.
func (b *Bank) CloseBank() BankReport {
	t := b.c.t
	t.Helper()
	close(b.stop)
	b.wg.Wait()
	for _, n := range b.c.staying() {
		teller := b.teller(2000 + n.index)
		b.c.Eventually(ProgressWithin, "the last count", func() error { teller.node = n.index; return teller.count() })
	}
	ops, _ := b.rec.Finish()
	for _, text := range b.wrong[:min(len(b.wrong), 5)] {
		t.Errorf("seed %d: %s", b.c.Seed(), text)
	}
	if found := history.Check(ops); len(found) > 0 {
		t.Errorf("seed %d: %d violations in the history (%s); the first: %v", b.c.Seed(), len(found), dump(ops), found[0])
	}
	r := BankReport{Moved: b.moved, Refused: b.refused, Counted: b.counted, Failed: b.failed}
	if n := len(b.latencies); n > 0 {
		slices.Sort(b.latencies)
		r.Median, r.P99, r.Longest = b.latencies[n/2], b.latencies[n*99/100], b.latencies[n-1]
	}
	return r
}

func (r BankReport) String() string {
	return fmt.Sprintf("%d transfers, %d more found a balance changed; %d sums; p50 %v, p99 %v, longest %v; errors: %v",
		r.Moved, r.Refused, r.Counted, r.Median, r.P99, r.Longest, r.Failed)
}
