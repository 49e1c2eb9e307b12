package evaldiff

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sort"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
	"github.com/pontoon-kv/pontoon/e2e/peers/requests"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/eval/evaltest"
)

var (
	opsFlag  = flag.Int("ops", 10000, "number of requests")
	seedFlag = flag.Uint64("seed", 0, "seed of the first round (default: derived from TEST_FIRST_SEED)")
)

// opsPerRound is how many requests a keyspace gets until both sides begin afresh with the next seed.
const opsPerRound = 25000

func TestSameAsEtcd(t *testing.T) {
	seed := *seedFlag
	if seed == 0 {
		seed = longtest.NextSeed(t)
	}
	for left := *opsFlag; left > 0; left -= opsPerRound {
		n := min(left, opsPerRound)
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) { round(t, seed, n) })
		seed++
	}
}

func round(t *testing.T, seed uint64, ops int) {
	g := &requests.Generator{
		Rand: rand.New(rand.NewPCG(seed, 1)), Calm: seed%2 == 0, MaxTxnOps: 7, Leases: []int64{0, 0, 0, 7, 7, 8, -5, 999},
	}
	if seed%3 == 0 {
		g.MaxTxnOps = 40
	}
	etcd := embedded.Start(t, g.MaxTxnOps)
	expect := expectations(t, etcd)
	store := evaltest.New()
	store.Limits.MaxTxnOps = g.MaxTxnOps
	store.Rand = g.Rand
	store.Splits = [][]byte{[]byte("a\x00"), []byte("aa"), []byte("b"), []byte("b\xff")}[g.IntN(5):]
	if g.One(2) && len(store.Splits) > 1 {
		store.Splits = store.Splits[:1]
	}
	for _, id := range []int64{7, 8, -5} {
		if _, err := expect(&pb.LeaseGrantRequest{ID: id, TTL: 1 << 20}); err != nil {
			t.Fatal(err)
		}
		store.Grant(id)
	}
	refused := map[string]int{}
	failed := 0
	for done := 0; done < ops; {
		// A batch is evaluated before any of it has a revision.
		batch := 1 + g.IntN(6)*g.IntN(2)
		store.Pipeline = batch + 1
		var calls []*call
		for range batch {
			g.Revision = int64(store.Revision())
			c := &call{req: g.Request()}
			c.etcd.resp, c.etcd.err = expect(c.req)
			c.ours = store.Do(proto.Clone(c.req))
			calls = append(calls, c)
		}
		store.Flush()
		for i, c := range calls {
			if diff := c.diff(); diff != "" {
				t.Fatalf("seed %d, request %d (%d of a batch of %d):\n%s", seed, done+i, i+1, batch, diff)
			}
			if c.etcd.err != nil {
				failed++
				refused[c.etcd.err.Error()]++
			}
		}
		done += batch
		if seed%4 != 0 && g.One(300) { // without compactions the whole history is compared in the end
			compact(t, expect, store, g.Near())
		}
	}
	compareHistory(t, etcd, store)
	t.Logf("%d requests, revision %d, %d keys, %d refused: %v", ops, store.Revision(), store.Keys(), failed, refused)
	if failed > ops/2 || int(store.Revision()) < ops/5 {
		t.Errorf("the requests have become too tame or too wild to prove anything")
	}
}

// responder sends a request to etcd.
type responder func(proto.Message) (proto.Message, error)

// expectations returns the source of the right answers: etcd's previous release if the tests have it, or else the
// embedded one. That gets every request in any case, because the history is read from it.
func expectations(t *testing.T, etcd *embedded.Server) responder {
	current := func(req proto.Message) (proto.Message, error) {
		return embedded.KeepLeases(req, func(req proto.Message) (proto.Message, error) {
			return embedded.Do(t.Context(), etcd.Services, req)
		})
	}
	addr := etcd.StartPrevious(t)
	if addr == "" {
		return current
	}
	previous := embedded.Dial(t, addr)
	return func(req proto.Message) (proto.Message, error) {
		currentResp, currentErr := current(req)
		resp, err := previous.Do(t.Context(), req)
		if embedded.FollowsCurrent(req, currentErr, err) {
			return currentResp, currentErr
		}
		return resp, err
	}
}

// compareHistory watches etcd from the last compaction on: a txn's writes are its events, in the order of their ordinals,
// also where a key is written twice.
func compareHistory(t *testing.T, etcd *embedded.Server, store *evaltest.Store) {
	ws := etcd.Server.Watchable().NewWatchStream()
	defer ws.Close()
	first := max(store.Floor()+1, 1) // 0 would be: from now on
	want := slices.DeleteFunc(slices.Clone(store.History), func(w eval.Write) bool { return w.Version.Mod < first })
	if _, err := ws.Watch(t.Context(), 0, []byte{0}, []byte{}, int64(first)); err != nil {
		t.Fatal(err)
	}
	for len(want) > 0 {
		var events []*mvccpb.Event
		select {
		case r := <-ws.Chan():
			events = r.Events
		case <-time.After(20 * time.Second):
			t.Fatalf("%d events are missing, the first is %+v", len(want), want[0])
		}
		for _, ev := range events {
			if len(want) == 0 {
				t.Fatalf("etcd has one event more: %v", ev)
			}
			v := &want[0].Version
			mine := &mvccpb.Event{Type: mvccpb.Event_DELETE, Kv: &mvccpb.KeyValue{Key: ids.EtcdKey(want[0].Key), ModRevision: int64(v.Mod)}}
			if !v.Tombstone {
				mine.Type = mvccpb.Event_PUT
				mine.Kv.CreateRevision, mine.Kv.Version = int64(v.Create), v.Version
				mine.Kv.Value, mine.Kv.Lease = v.Value, v.Lease
			}
			if ev.PrevKv = nil; !proto.Equal(ev, mine) {
				t.Fatalf("event %d of revision %d: etcd: %v, here: %v", v.Op, v.Mod, ev, mine)
			}
			want = want[1:]
		}
	}
}

func compact(t *testing.T, expect responder, store *evaltest.Store, rev int64) {
	_, err := expect(&pb.CompactionRequest{Revision: rev})
	if mine := store.Compact(rev); !embedded.SameError(err, mine) {
		t.Fatalf("compact %d: etcd: %v, here: %v", rev, err, mine)
	}
}

// TestRequestSize finds etcd's limit to the byte; the id in its entries takes one byte more on some members.
func TestRequestSize(t *testing.T) {
	etcd := embedded.Start(t, 128)
	store := evaltest.New()
	request := func(kind string, size int) proto.Message {
		put := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, size)}
		switch kind {
		case "put":
			return put
		case "delete":
			return &pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: make([]byte, size)}
		case "txn":
			return &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}}}
		default: // only ranges: not measured
			return &pb.TxnRequest{Compare: []*pb.Compare{{Key: make([]byte, size)}}}
		}
	}
	for _, kind := range []string{"put", "delete", "txn", "ranges"} {
		limit := store.Limits.MaxRequestBytes
		for _, size := range []int{limit - 60, limit - 20, limit - 10, limit, limit + 30} {
			_, err := embedded.Do(t.Context(), etcd.Services, request(kind, size))
			mine := store.Do(request(kind, size))
			if !embedded.SameError(err, mine.Err) {
				t.Errorf("%s of %d bytes: etcd: %v, here: %v", kind, size, err, mine.Err)
			}
		}
		if kind == "ranges" {
			break
		}
		least := func(do func(size int) error) int {
			return sort.Search(200, func(i int) bool { return do(limit-100+i) != nil })
		}
		theirs := least(func(size int) error {
			_, err := embedded.Do(t.Context(), etcd.Services, request(kind, size))
			return err
		})
		mine := least(func(size int) error { return store.Do(request(kind, size)).Err })
		if d := theirs - mine; d < 0 || d > 1 {
			t.Errorf("%s: etcd's limit is %d bytes above ours", kind, d)
		}
	}
}

// call is a request with both answers.
type call struct {
	req  proto.Message
	etcd struct {
		resp proto.Message
		err  error
	}
	ours *evaltest.Outcome
}

// diff says how the answers differ, "" if they don't.
func (c *call) diff() string {
	if embedded.SameError(c.etcd.err, c.ours.Err) && (c.ours.Err != nil || proto.Equal(c.etcd.resp, c.ours.Response)) {
		return ""
	}
	show := func(m proto.Message, err error) string {
		if err != nil {
			return err.Error()
		}
		return prototext.Format(m)
	}
	return fmt.Sprintf("%T\n%s\n== etcd:\n%s\n== here:\n%s", c.req, prototext.Format(c.req),
		show(c.etcd.resp, c.etcd.err), show(c.ours.Response, c.ours.Err))
}
