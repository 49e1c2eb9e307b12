package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// These are the keys of the transactions under test, named by their role. Each lies in another range.
var (
	anchorKey   = Key(0)
	secondKey   = Key(7)
	thirdKey    = Key(13)
	conditional = Key(19)
	bystander   = Key(25)
)

// These are the steps of a transaction, in order: with a commit, and without a change.
var (
	committing = []string{"prepared-some", "prepared-all", "before-commit", "committed", "resolved-some", "resolved-all", "forgotten"}
	finishing  = []string{"prepared-some", "prepared-all", "before-finish", "finished"}
)

// victim is the node that fails at a step, and how it fails.
type victim struct {
	name string
	who  func(r *roles) int
	// writesWithin is how long other clients may be unable to write the transaction's keys afterwards.
	writesWithin time.Duration
	hit          func(c *Cluster, i int)
	heal         func(c *Cluster, i int) // nil: restart
	// hang is how long the coordinator does nothing at the step. No node fails then.
	hang time.Duration
}

// elections is the time after a node's death until every range has a leader again. It includes the election
// of another sequencer.
const elections = 5 * time.Second

var victims = []victim{
	{name: "coordinator killed", who: func(r *roles) int { return r.coordinator }, hit: (*Cluster).Kill, writesWithin: 2*time.Second + elections},
	{name: "coordinator loses power", who: func(r *roles) int { return r.coordinator }, hit: (*Cluster).PowerOff, writesWithin: 2*time.Second + elections},
	{name: "coordinator sleeps", who: func(r *roles) int { return r.coordinator }, hit: (*Cluster).Suspend, heal: (*Cluster).Resume,
		writesWithin: 2*time.Second + elections},
	{name: "coordinator hangs", who: func(r *roles) int { return r.coordinator }, hang: 15 * time.Second, writesWithin: 12 * time.Second},
	{name: "participant killed", who: func(r *roles) int { return r.participant }, hit: (*Cluster).Kill, writesWithin: 2*time.Second + elections},
	{name: "participant loses power", who: func(r *roles) int { return r.participant }, hit: (*Cluster).PowerOff, writesWithin: 2*time.Second + elections},
	{name: "anchor killed", who: func(r *roles) int { return r.anchor }, hit: (*Cluster).Kill, writesWithin: 2*time.Second + elections},
	{name: "anchor sleeps", who: func(r *roles) int { return r.anchor }, hit: (*Cluster).Suspend, heal: (*Cluster).Resume,
		writesWithin: 2*time.Second + elections},
}

// roles has the coordinator's node, and the nodes that lead the anchor's range and those of the other
// participants.
type roles struct{ coordinator, anchor, participant int }

// trap calls a function when a coordinator reaches a point.
type trap struct {
	mu     sync.Mutex
	point  string         // guarded by mu: "" if it is not set
	spring func(node int) // guarded by mu
	sprung chan struct{}
}

func (tr *trap) configure(i int, cfg *node.Config) {
	cfg.TxnStep = func(point string, _ ids.Attempt) {
		tr.mu.Lock()
		f, sprung := tr.spring, tr.sprung
		if tr.point != point {
			f = nil
		} else {
			tr.point = ""
		}
		tr.mu.Unlock()
		if f != nil {
			f(i)
			close(sprung)
		}
	}
}

func (tr *trap) set(point string, spring func(node int)) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.point, tr.spring, tr.sprung = point, spring, make(chan struct{})
}

// TestCrashAtEachStep stops a node exactly at each step of a transaction over several ranges: the
// coordinator, a participant's leader or the anchor's leader. The transaction must then have happened as a
// whole or not at all. Other clients can soon read and write its keys, and in the end none of its records are
// left.
func TestCrashAtEachStep(t *testing.T) {
	longtest.Skip(t)
	for _, kind := range []string{"puts", "deletes", "nothing"} {
		points := committing
		if kind == "nothing" {
			points = finishing
		}
		for _, point := range points {
			for _, v := range victims {
				if testing.Short() && (kind != "puts" || v.name != "coordinator killed") {
					continue
				}
				t.Run(kind+"/"+point+"/"+v.name, func(t *testing.T) {
					seeds(t, func(t *testing.T, seed uint64) { newCrash(t, seed, kind).run(point, &v) })
				})
			}
		}
	}
}

// crash is one run of the test.
type crash struct {
	t    *testing.T
	c    *Cluster
	w    *Clients // for its history, and its methods that record
	cl   *client
	tr   *trap
	rng  *rand.Rand
	kind string
	roles
	before int64 // the revision before the transaction
	puts   []int64
	op     history.Op
}

func newCrash(t *testing.T, seed uint64, kind string) *crash {
	r := &crash{t: t, tr: &trap{}, kind: kind, rng: rand.New(rand.NewPCG(seed, 7))}
	r.c = New(t, Options{Seed: seed, Policy: node.LeadersSpread, Configure: func(i int, cfg *node.Config) {
		r.tr.configure(i, cfg)
		// Otherwise the anchor's leader would always be the coordinator.
		interceptForwards(cfg, func(transport.Handler) transport.Handler { return rejectForward })
	}})
	r.w = r.c.StartClients(ClientOptions{Clients: -1})
	r.cl = r.w.client(1)
	p := r.rng.Perm(3)
	r.roles = roles{p[0] + 1, p[1] + 1, p[2] + 1}
	switch r.rng.IntN(4) {
	case 0:
		r.coordinator = r.anchor
	case 1:
		r.coordinator = r.participant
	}
	for _, key := range []string{anchorKey, secondKey, thirdKey, conditional, bystander, Key(14), Key(20)} {
		r.c.Eventually(ProgressWithin, "put "+key, func() error { return r.cl.roundTrip(1, key) })
	}
	return r
}

// place moves the leaders to the nodes that the roles name.
func (r *crash) place() {
	r.c.Eventually(ProgressWithin, "the leaders move", func() error {
		bad := 0
		for k := range 5 {
			want := r.participant
			if k == 0 {
				want = r.anchor
			}
			if r.c.Leader(RangeID(k)) != want {
				r.c.Transfer(RangeID(k), want)
				bad++
			}
		}
		if bad > 0 {
			return fmt.Errorf("%d of them", bad)
		}
		return nil
	})
}

// request returns the transaction under test, and sets its operation for the history.
func (r *crash) request() *pb.TxnRequest {
	op := history.Op{Client: 9, Kind: history.CAS, Key: anchorKey, Value: r.cl.value(), IfMod: r.cl.mods[anchorKey]}
	op.More = []history.KV{{Key: secondKey, Value: r.cl.value()}}
	op.IfMore = []history.KV{{Key: conditional, Mod: r.cl.mods[conditional]}}
	switch r.kind {
	case "puts":
		op.More = append(op.More, history.KV{Key: thirdKey, Value: r.cl.value()})
	case "deletes":
		op.Drop = []history.Span{{Key: Key(12), End: Key(19)}, {Key: Key(20), End: Key(Keys)}}
	case "nothing":
		r.op = history.Op{Client: 9, Kind: history.Read, Key: anchorKey}
		return &pb.TxnRequest{
			Compare: []*pb.Compare{modIs(conditional, r.cl.mods[conditional])},
			Success: []*pb.RequestOp{
				opGet(history.Span{Key: anchorKey}), opDelete(history.Span{Key: Key(1)}), opDelete(history.Span{Key: Key(8), End: Key(10)}),
				opDelete(history.Span{Key: Key(15), End: Key(17)}),
			},
			// After a retry, when other clients have written.
			Failure: []*pb.RequestOp{opGet(history.Span{Key: anchorKey})},
		}
	}
	req := &pb.TxnRequest{Success: []*pb.RequestOp{opPut(op.Key, op.Value)}}
	for _, cond := range append([]history.KV{{Key: op.Key, Mod: op.IfMod}}, op.IfMore...) {
		req.Compare = append(req.Compare, modIs(cond.Key, cond.Mod))
		req.Failure = append(req.Failure, opGet(history.Span{Key: cond.Key}))
	}
	for _, kv := range op.More {
		req.Success = append(req.Success, opPut(kv.Key, kv.Value))
	}
	for _, s := range op.Drop {
		d := opDelete(s)
		d.GetRequestDeleteRange().PrevKv = r.rng.IntN(2) == 0
		req.Success = append(req.Success, d)
	}
	r.op = op
	return req
}

// send sends the transaction. The channel gets the operation for the history after the answer.
func (r *crash) send(req *pb.TxnRequest) <-chan history.Op {
	done := make(chan history.Op, 1)
	op := r.w.rec.Begin(r.op)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), 25*time.Second)
		defer cancel()
		resp, err := r.c.Node(r.coordinator).KV().Txn(ctx, req)
		if op.Outcome = outcome(&op, err); err == nil {
			op.Revision, op.Changed = resp.Header.Revision, resp.Succeeded && op.Kind == history.CAS
			if !op.Changed {
				for _, a := range resp.Responses {
					op.KVs = append(op.KVs, kvs(a.GetResponseRange().GetKvs()...)...)
				}
			}
		} else {
			op.Error = err.Error()
		}
		done <- r.w.rec.End(op)
	}()
	return done
}

func (r *crash) run(point string, v *victim) {
	who := v.who(&r.roles)
	r.place()
	r.before = r.cl.known
	r.tr.set(point, func(int) {
		r.c.Logf("at %s: %s, node %d", point, v.name, who)
		if v.hit != nil {
			v.hit(r.c, who)
		} else {
			time.Sleep(v.hang)
		}
	})
	answer := r.send(r.request())
	// A coordinator that hangs springs the trap only when it continues. So it just gets time to reach the
	// point.
	select {
	case <-r.tr.sprung:
	case <-time.After(time.Second):
		if v.hang == 0 {
			r.t.Fatalf("seed %d: the transaction does not come to %s", r.c.opt.Seed, point)
		}
	}
	gone := 0
	if v.hit != nil {
		gone = who
	}
	r.othersGoOn(gone, v.writesWithin)
	if v.hit != nil {
		if v.heal != nil {
			v.heal(r.c, who)
		} else {
			r.c.Restart(who)
		}
	}
	op := <-answer
	r.c.AwaitReady(readyWithin)
	r.check(op)
	r.c.awaitNoRecords(r.t, 20*time.Second)
}

// othersGoOn has the other nodes read all of the transaction's keys at once, and write each of them.
func (r *crash) othersGoOn(gone int, writesWithin time.Duration) {
	hit := time.Now()
	seed := r.c.opt.Seed
	at := func() int { // a node that is up
		for {
			if i := 1 + r.rng.IntN(3); i != gone {
				return i
			}
		}
	}
	all := func() error {
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		defer cancel()
		r.cl.node = at()
		return r.cl.record(ctx, history.Op{Client: 1, Kind: history.Read, Key: keysStart, End: keysEnd}, r.cl.read)
	}
	reads := r.c.Eventually(elections, fmt.Sprintf("seed %d: all keys can be read", seed), all)
	keys := []string{anchorKey, secondKey, thirdKey, conditional, bystander}
	r.rng.Shuffle(len(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
	for _, key := range keys {
		r.c.Eventually(writesWithin-time.Since(hit), fmt.Sprintf("seed %d: %s can be written", seed, key), func() error {
			if err := all(); err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
			defer cancel()
			r.cl.node = at()
			err := r.cl.record(ctx, history.Op{Client: 1, Kind: history.Put, Key: key, Value: r.cl.value()}, r.cl.put)
			if err == nil {
				r.puts = append(r.puts, r.cl.known)
			}
			return err
		})
	}
	r.t.Logf("all is read after %v and written after %v", reads, time.Since(hit))
}

// check reads the states around every write and checks the history.
func (r *crash) check(op history.Op) {
	t, seed := r.t, r.c.opt.Seed
	revs := []int64{r.before, op.Revision - 1, op.Revision}
	for _, rev := range r.puts {
		revs = append(revs, rev-1, rev)
	}
	for _, rev := range revs {
		if rev >= r.before {
			r.cl.replayAt(1+r.rng.IntN(3), rev, false)
		}
	}
	for i := 1; i <= 3; i++ {
		r.cl.replayAt(i, 0, false)
	}
	ops, _ := r.w.rec.Finish()
	// seen says whether any client saw the transaction. If none did, nothing that it deletes may be missing.
	seen := slices.ContainsFunc(ops, func(o history.Op) bool {
		return slices.ContainsFunc(o.KVs, func(kv history.KV) bool { return kv.Value == r.op.Value })
	})
	for _, o := range ops {
		if seen || o.Kind != history.Read || o.At == 0 && o.Revision < r.before || o.At != 0 && o.At < r.before || o.Key != keysStart || o.End != keysEnd {
			continue
		}
		if len(o.KVs) != 7 {
			t.Errorf("seed %d: the transaction was never seen, but keys are missing: %+v", seed, o)
		}
	}
	switch {
	case op.Outcome == history.OK && op.Changed && !seen:
		t.Errorf("seed %d: the transaction was answered and is not there: %+v", seed, op)
	}
	if found := history.Check(ops); len(found) > 0 {
		t.Errorf("seed %d: %d violations in the history (%s); the first: %v", seed, len(found), dump(ops), found[0])
	}
	t.Logf("the transaction: %s, seen %v %s", op.Outcome, seen, op.Error)
}

// TestCrashWhileAborting kills a coordinator while it aborts an attempt. The client's timeout has passed
// while the attempt waited for the locks of another one.
func TestCrashWhileAborting(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		r := newCrash(t, seed, "puts")
		r.coordinator = r.participant%3 + 1
		holder := r.coordinator%3 + 1
		r.place()
		r.before = r.cl.known
		// The first transaction holds the locks of the third key and of another key for a while.
		r.tr.set("prepared-all", func(int) { time.Sleep(3 * time.Second) })
		first := make(chan error, 1)
		go func() {
			ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
			defer cancel()
			_, err := r.c.Node(holder).KV().Txn(ctx, &pb.TxnRequest{
				Success: []*pb.RequestOp{opPut("j", "1"), opPut("z", "1"), opGet(history.Span{Key: thirdKey})}})
			first <- err
		}()
		time.Sleep(500 * time.Millisecond)
		r.tr.set("aborting", func(i int) { r.c.Kill(i) })
		req := r.request()
		ctx, cancel := context.WithTimeout(context.Background(), 400*time.Millisecond)
		defer cancel()
		op := r.w.rec.Begin(r.op)
		_, err := r.c.Node(r.coordinator).KV().Txn(ctx, req)
		if err == nil {
			t.Fatalf("seed %d: a transaction passes a lock", seed)
		}
		op.Outcome = history.Unknown
		op = r.w.rec.End(op)
		select {
		case <-r.tr.sprung:
		case <-time.After(time.Second):
			t.Fatalf("seed %d: the attempt is not aborted", seed)
		}
		r.othersGoOn(r.coordinator, 2*time.Second+elections)
		if err := <-first; err != nil {
			t.Errorf("seed %d: the transaction that held the locks: %v", seed, err)
		}
		r.c.Restart(r.coordinator)
		r.c.AwaitReady(readyWithin)
		r.check(op)
		r.c.awaitNoRecords(t, 20*time.Second)
	})
}
