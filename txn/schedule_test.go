package txn

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/eval/evaltest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

var (
	seedFlag  = flag.Uint64("txn.seed", 0, "run only this seed of the schedules")
	seedsFlag = flag.Uint64("txn.seeds", 12, "how many schedules of each kind to run")
)

// The schedules run transactions on the world, under faults that a seed chooses, and check the results. The
// transactions are replayed one after the other, by revision, on a keyspace in memory. The replay must give
// exactly the answers that clients got and the events that the ranges wrote.
//
// A refused transaction, or one that timed out, has no effect. An ambiguous one has at most one effect, and
// occurs only where a node was lost or cut off. When all faults are over, no lock and no outcome is left.

// request is a client's transaction and its answer.
type request struct {
	op        proto.Message
	tag       string
	node      *node
	cancelled bool

	resp  proto.Message
	err   error
	lost  bool // the client's node died, so the client got no answer
	maybe bool // it may have had an effect
	took  time.Duration
}

func (r *request) revision() ids.Revision {
	switch m := r.resp.(type) {
	case *pb.TxnResponse:
		return ids.Revision(m.Header.Revision)
	case *pb.DeleteRangeResponse:
		return ids.Revision(m.Header.Revision)
	}
	return 0
}

// profile configures a kind of schedule.
type profile struct {
	name    string
	faults  faults
	clients int
	each    int
}

var profiles = []profile{
	{"calm", faults{delay: 3 * time.Millisecond}, 8, 8},
	{"lossy", faults{delay: 5 * time.Millisecond, lost: 0.03, slow: 0.005, refuse: 0.03, nodeCalls: 0.2, restless: true}, 6, 8},
	{"deadly", faults{delay: 5 * time.Millisecond, lost: 0.01, slow: 0.003, dieAt: 0.02, restless: true}, 6, 8},
	{"cut", faults{delay: 5 * time.Millisecond, lost: 0.02, slow: 0.005, nodeCalls: 0.1, cutAt: 0.01, cutFor: 25 * time.Second}, 6, 8},
	{"slow", faults{delay: 5 * time.Millisecond, lost: 0.01, slow: 0.1, nodeCalls: 0.5}, 4, 8},
	{"large", faults{delay: 3 * time.Millisecond, large: 0.3}, 8, 8},
	{"large-cut", faults{delay: 5 * time.Millisecond, lost: 0.02, slow: 0.02, cutAt: 0.02, cutFor: 25 * time.Second, restless: true, large: 0.3}, 6, 8},
	{"crowded", faults{delay: 5 * time.Millisecond, batches: true}, 200, 2},
	{"crowded-lossy", faults{delay: 5 * time.Millisecond, lost: 0.05, slow: 0.03, refuse: 0.03, restless: true, batches: true}, 60, 4},
	{"crowded-deadly", faults{delay: 5 * time.Millisecond, lost: 0.02, slow: 0.01, dieAt: 0.03, restless: true, batches: true}, 60, 4},
}

// run runs one schedule and returns what was wrong with it.
func (p *profile) run(t *testing.T, seed uint64) (wrong []string, requests []*request) {
	synctest.Test(t, func(*testing.T) {
		w := newWorld(seed, p.faults, 3, "f", "m", "t")
		rnd := rand.New(rand.NewPCG(seed, 2))
		var mu sync.Mutex
		over := make(chan struct{})
		var ticking, clients sync.WaitGroup
		ticking.Go(func() {
			for n := 1; ; n++ {
				select {
				case <-over:
					return
				case <-time.After(10 * time.Millisecond):
					w.tick(n)
				}
			}
		})
		for c := range p.clients {
			client := rand.New(rand.NewPCG(seed, rnd.Uint64()))
			clients.Go(func() {
				for i := range p.each {
					r := makeRequest(client, fmt.Sprintf("c%d.%d", c, i), w)
					if p.faults.batches && c%20 != 0 {
						r = makeBatchable(client, r.tag)
					}
					w.serve(r, client)
					mu.Lock()
					requests = append(requests, r)
					mu.Unlock()
					time.Sleep(time.Duration(client.IntN(30)) * time.Millisecond)
				}
			})
		}
		clients.Wait()
		w.mu.Lock()
		w.faults.lost, w.faults.slow, w.faults.dieAt, w.faults.cutAt, w.faults.refuse, w.faults.nodeCalls = 0, 0, 0, 0, 0, 0
		w.mu.Unlock()
		time.Sleep(60 * time.Second)
		close(over)
		ticking.Wait()
		w.mu.Lock()
		wrong = append(w.wrong, w.leftovers()...)
		var last []*node
		for _, n := range w.nodes {
			last = append(last, n)
		}
		w.mu.Unlock()
		for _, n := range last {
			_ = n.svc.Close()
		}
		wrong = append(wrong, w.judge(requests)...)
	})
	return wrong, requests
}

// leftovers lists locks and outcomes that should be gone in the end.
func (w *world) leftovers() (wrong []string) {
	for _, l := range w.locks {
		wrong = append(wrong, fmt.Sprintf("%v still locks %v", l.attempt, l.span))
	}
	for a := range w.outcomes {
		wrong = append(wrong, fmt.Sprintf("the outcome of %v is still there", a))
	}
	if len(w.waiters) > 0 {
		wrong = append(wrong, fmt.Sprintf("%d still wait", len(w.waiters)))
	}
	for _, n := range w.nodes {
		n.svc.mu.Lock()
		if len(n.svc.attempts) > 0 || len(n.svc.slots) > 0 {
			wrong = append(wrong, fmt.Sprintf("node %v still has %d attempts, %d transactions", n.id, len(n.svc.attempts), len(n.svc.slots)))
		}
		n.svc.mu.Unlock()
	}
	return wrong
}

// serve makes one of the nodes execute a request.
func (w *world) serve(r *request, rnd *rand.Rand) {
	w.mu.Lock()
	r.node = w.nodes[ids.NodeID(1+rnd.IntN(len(w.nodes)))]
	w.mu.Unlock()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if rnd.IntN(12) == 0 {
		r.cancelled = true
		t := time.AfterFunc(time.Duration(rnd.IntN(60))*time.Millisecond, cancel)
		defer t.Stop()
	}
	spans := eval.Spans{}
	switch op := r.op.(type) {
	case *pb.TxnRequest:
		spans = eval.TxnSpans(op)
	case *pb.DeleteRangeRequest:
		span := eval.DeleteSpan(op)
		spans = eval.Spans{Writes: []ids.Span{span}, Anchor: span.Start}
	}
	begun := time.Now()
	r.resp, r.err = r.node.svc.Execute(ctx, r.op, spans)
	r.took = time.Since(begun)
	w.mu.Lock()
	defer w.mu.Unlock()
	var ambiguous *ids.AmbiguousError
	if status.Code(r.err) == codes.Internal {
		w.failLocked("%s: %v", r.tag, r.err)
	}
	r.lost = r.node.dead
	r.maybe = r.lost || errors.As(r.err, &ambiguous)
	if errors.As(r.err, &ambiguous) && !r.lost && !r.cancelled && r.node.cut.IsZero() {
		w.failLocked("%s is ambiguous, for no reason: %v", r.tag, r.err)
	}
}

func key(rnd *rand.Rand) []byte { return []byte{"bdhkoqvz"[rnd.IntN(8)]} }

// makeRequest makes a transaction of any kind. Values and the ends of deletes name the request.
func makeRequest(rnd *rand.Rand, tag string, w *world) *request {
	var op proto.Message
	put := func() *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{
			Key: key(rnd), Value: []byte(tag), PrevKv: rnd.IntN(3) == 0}}}
	}
	get := func() *pb.RequestOp {
		r := &pb.RangeRequest{Key: key(rnd), CountOnly: rnd.IntN(4) == 0, KeysOnly: rnd.IntN(4) == 0}
		if rnd.IntN(2) == 0 {
			r.RangeEnd = []byte{0}
		}
		switch rnd.IntN(8) {
		case 0:
			w.mu.Lock()
			r.Revision = int64(w.current) - 3 + rnd.Int64N(6)
			w.mu.Unlock()
		case 1:
			r.MinModRevision = rnd.Int64N(60)
		}
		return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
	}
	del := func() *pb.DeleteRangeRequest {
		from := key(rnd)
		return &pb.DeleteRangeRequest{Key: from, RangeEnd: append([]byte{from[0] + byte(1+rnd.IntN(12))}, tag...),
			PrevKv: rnd.IntN(3) == 0}
	}
	if rnd.IntN(12) == 0 {
		return &request{op: del(), tag: tag}
	}
	for {
		txn := &pb.TxnRequest{}
		for range rnd.IntN(3) {
			txn.Compare = append(txn.Compare, &pb.Compare{Key: key(rnd), Target: pb.Compare_VERSION,
				Result: pb.Compare_CompareResult(rnd.IntN(4)), TargetUnion: &pb.Compare_Version{Version: rnd.Int64N(4)}})
		}
		for _, ops := range []*[]*pb.RequestOp{&txn.Success, &txn.Failure} {
			for range 1 + rnd.IntN(3) {
				switch rnd.IntN(6) {
				case 0, 1, 2:
					*ops = append(*ops, put())
				case 3, 4:
					*ops = append(*ops, get())
				case 5: // a delete that does not identify the request comes with a put
					*ops = append(*ops, put(), &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: del()}})
				}
			}
		}
		if op = txn; eval.CheckTxn(txn, eval.DefaultLimits) == nil {
			return &request{op: op, tag: tag}
		}
	}
}

// makeBatchable makes a transaction on single keys. Some keys are hot, and some comparisons fail.
func makeBatchable(rnd *rand.Rand, tag string) *request {
	pick := func() []byte {
		if k := key(rnd); rnd.IntN(4) > 0 {
			return fmt.Append(k, rnd.IntN(10))
		}
		return key(rnd)
	}
	for {
		txn := putKeys(tag, string(pick()), string(pick()))
		if rnd.IntN(2) == 0 {
			txn.Compare = []*pb.Compare{{
				Key: pick(), Target: pb.Compare_VERSION, Result: pb.Compare_LESS, TargetUnion: &pb.Compare_Version{Version: 3},
			}}
			txn.Failure = []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: pick()}}}}
		}
		if eval.CheckTxn(txn, eval.DefaultLimits) == nil {
			return &request{op: txn, tag: tag}
		}
	}
}

// judge replays the history and compares the results.
func (w *world) judge(requests []*request) (wrong []string) {
	fail := func(format string, args ...any) { wrong = append(wrong, fmt.Sprintf(format, args...)) }
	slices.SortStableFunc(w.history, func(a, b event) int { return cmp.Or(cmp.Compare(a.revision, b.revision), cmp.Compare(a.op, b.op)) })
	events := map[ids.Revision][]event{}
	for _, e := range w.history {
		events[e.revision] = append(events[e.revision], e)
	}
	told := map[ids.Revision][]*request{} // answered requests, by revision
	byTag := map[string]*request{}
	for _, r := range requests {
		byTag[r.tag] = r
		if r.err == nil && !r.lost {
			told[r.revision()] = append(told[r.revision()], r)
		}
	}
	effects := map[string]ids.Revision{}
	model := evaltest.New()
	for rev := ids.Revision(1); rev <= w.current && len(wrong) == 0; rev++ {
		if rev > 1 {
			r := w.author(events[rev], requests, byTag)
			if r == nil {
				fail("revision %d has no author: %v", rev, events[rev])
				break
			}
			if before, twice := effects[r.tag]; twice {
				fail("%s has effects at %d and %d", r.tag, before, rev)
			}
			effects[r.tag] = rev
			before := len(model.History)
			o := model.Do(r.op)
			model.Flush()
			if o.Err != nil || model.Revision() != rev {
				fail("%s at %d: the model says %v", r.tag, rev, o.Err)
				break
			}
			compareEvents(fail, rev, r, events[rev], model.History[before:])
			if r.err == nil && !r.lost {
				if r.revision() != rev || !proto.Equal(o.Response, r.resp) {
					fail("%s at %d: answered\n%v, not\n%v", r.tag, rev, r.resp, o.Response)
				}
			} else if !r.maybe {
				fail("%s has an effect at %d, but was told %v", r.tag, rev, r.err)
			}
		}
		for _, r := range told[rev] {
			if effects[r.tag] == rev {
				continue
			}
			o := model.Do(r.op)
			model.Flush()
			if o.Err != nil || model.Revision() != rev || !proto.Equal(o.Response, r.resp) {
				fail("%s read at %d: answered\n%v, not\n%v", r.tag, rev, r.resp, o.Response)
				break
			}
		}
	}
	return wrong
}

func compareEvents(fail func(string, ...any), rev ids.Revision, r *request, got []event, want []eval.Write) {
	if len(got) != len(want) {
		fail("%s at %d: %d events instead of %d", r.tag, rev, len(got), len(want))
		return
	}
	for i, e := range got {
		v := want[i].Version
		if e.key != string(want[i].Key) || e.version.Create != v.Create && !v.Tombstone || e.version.Version != v.Version ||
			e.version.Tombstone != v.Tombstone || string(e.version.Value) != string(v.Value) || e.op != v.Op {
			fail("%s at %d: event %d is %q %+v instead of %q %+v", r.tag, rev, i, e.key, e.version, want[i].Key, v)
		}
	}
}

// author finds the request that wrote some events.
func (w *world) author(events []event, requests []*request, byTag map[string]*request) *request {
	for _, e := range events {
		if r := byTag[string(e.version.Value)]; r != nil {
			return r
		}
	}
	if len(events) == 0 {
		return nil
	}
	// If the events are a delete, the decision has its span. The span's end contains the request's tag.
	spans := w.decided[events[0].attempt].participants
	end := string(ids.Hull(spans...).End)
	for _, r := range requests {
		if strings.HasSuffix(end, r.tag) && byTag[r.tag] == r {
			if d, ok := r.op.(*pb.DeleteRangeRequest); ok && string(ids.UserKey(d.RangeEnd)) == end {
				return r
			}
		}
	}
	// It may also be a txn whose delete found keys and whose puts were overwritten. Then the spans of its
	// participants identify it.
	for _, r := range requests {
		if txn, ok := r.op.(*pb.TxnRequest); ok && strings.Contains(fmt.Sprint(spans), r.tag) && len(txn.Success) > 0 {
			return r
		}
	}
	return nil
}

//longtest:costly
func TestSchedules(t *testing.T) {
	quick := uint64(4)
	if testing.Short() {
		quick = 2
	}
	for i := range profiles {
		p := &profiles[i]
		t.Run(p.name, func(t *testing.T) {
			seeds := []uint64{*seedFlag}
			if *seedFlag == 0 {
				seeds = nil
				base := longtest.NextSeed(t)
				for n := range longtest.Pick(quick, *seedsFlag) {
					seeds = append(seeds, base+n)
				}
			}
			done, failed := 0, 0
			for _, seed := range seeds {
				wrong, requests := p.run(t, seed)
				if len(wrong) > 0 {
					t.Fatalf("-txn.seed=%d\n%s", seed, strings.Join(wrong, "\n"))
				}
				for _, r := range requests {
					if r.err == nil {
						done++
					} else {
						failed++
					}
				}
			}
			t.Logf("%d transactions succeeded, %d did not", done, failed)
			if (p.name == "calm" || p.name == "crowded") && failed > done/4 || p.name == "large" && failed > done/8 {
				t.Errorf("%d of %d transactions failed although nothing was wrong", failed, done+failed)
			}
		})
	}
}
