package prefetch

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/overlay"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// world is a Table with a cold disk, whose reads run when the test says so.
type world struct {
	Table
	t     *testing.T
	rng   *rand.Rand
	rev   ids.Revision
	reads []func()
}

func newWorld(t *testing.T) *world {
	e, err := storage.Open(storage.Config{Dir: "data", FS: vfs.NewMem(), CacheBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = e.Close() })
	w := &world{t: t, rev: 1}
	w.Table = Table{Engine: e, Disk: w}
	return w
}

func (w *world) Cold() bool                    { return true }
func (w *world) Overloaded(diskread.Flow) bool { return false }

func (w *world) Go(_ diskread.Flow, n int, read func(int), _ func()) bool {
	for i := range n {
		w.reads = append(w.reads, func() { read(i) })
	}
	return true
}

// fetch runs the reads of a request, and calls between after each.
func (w *world) fetch(op proto.Message, all bool, between func()) *Set {
	s := Plan(op, all)
	if s != nil {
		w.Fetch(s, func() bool { return false }, nil)
	}
	for ; len(w.reads) > 0; w.reads = w.reads[1:] {
		w.reads[0]()
		between()
	}
	return s
}

func (w *world) commit(fill func(*storage.Batch) error) {
	b := w.Engine.NewBatch()
	defer b.Close()
	if err := errors.Join(fill(b), b.Commit(false)); err != nil {
		w.t.Fatal(err)
	}
}

// write puts a key, or deletes it if value is nil.
func (w *world) write(key, value []byte) {
	w.rev++
	v := &storage.Version{Mod: w.rev, Create: w.rev, Version: 1, Value: value}
	if value == nil {
		v = &storage.Version{Mod: w.rev, Tombstone: true}
	}
	ws := storage.NewWriteSet()
	ws.PutVersion(ids.UserKey(key), v)
	w.commit(func(b *storage.Batch) error { return b.ApplyWrites(ws.Bytes()) })
	w.Wrote(ids.UserKey(key), v)
}

func (w *world) key() []byte { return []byte{byte('a' + w.rng.IntN(6))} }
func (w *world) flip() bool  { return w.rng.IntN(2) == 0 }

func (w *world) end() []byte {
	if w.flip() {
		return nil
	}
	return w.key()
}

func (w *world) change() {
	switch w.rng.IntN(8) {
	case 0:
		w.write(w.key(), nil)
	case 1:
		w.rev++
		d := storage.SpanDelete{Span: ids.UserSpan(w.key(), w.key()), At: w.rev}
		w.commit(func(b *storage.Batch) error { _, err := w.Engine.DeleteSpan(d, b); return err })
		w.Deleted(d.Span, d.At)
	case 2, 3, 4:
		w.write(w.key(), w.key())
	}
}

func (w *world) txn(depth int) *pb.TxnRequest {
	r := &pb.TxnRequest{Success: w.ops(depth), Failure: w.ops(depth)}
	for range w.rng.IntN(3) {
		r.Compare = append(r.Compare, &pb.Compare{
			Key: w.key(), RangeEnd: w.end(), Target: pb.Compare_CompareTarget(w.rng.IntN(5)), Result: pb.Compare_GREATER,
		})
	}
	return r
}

func (w *world) ops(depth int) (ops []*pb.RequestOp) {
	for range w.rng.IntN(4) {
		op := &pb.RequestOp{}
		switch n := w.rng.IntN(5); {
		case n == 0:
			op.Request = &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: w.key(), PrevKv: w.flip(), IgnoreValue: w.flip()}}
		case n == 1:
			op.Request = &pb.RequestOp_RequestDeleteRange{
				RequestDeleteRange: &pb.DeleteRangeRequest{Key: w.key(), RangeEnd: w.end(), PrevKv: w.flip()},
			}
		case n == 2 && depth > 0:
			op.Request = &pb.RequestOp_RequestTxn{RequestTxn: w.txn(depth - 1)}
		default:
			op.Request = &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{
				Key: w.key(), RangeEnd: w.end(), Limit: w.rng.Int64N(3), KeysOnly: w.flip(), CountOnly: w.rng.IntN(4) == 0,
				SortTarget: pb.RangeRequest_SortTarget(w.rng.IntN(5)), SortOrder: pb.RangeRequest_SortOrder(w.rng.IntN(3)),
				Revision: w.rng.Int64N(2) * (int64(w.rev) + w.rng.Int64N(4) - 1),
			}}
		}
		ops = append(ops, op)
	}
	return ops
}

// evaluate evaluates a Txn on the engine if s is nil. Otherwise every read of the engine fails.
func (w *world) evaluate(r *pb.TxnRequest, s *Set) (eval.Result, error) {
	reader := &Reader{View: new(storage.View), Set: s, Disk: w}
	if s == nil {
		reader = &Reader{View: w.Engine.View()}
		defer reader.View.Close()
	}
	return eval.Txn(&eval.Env{State: new(overlay.Overlay).Over(reader), Self: w.rev + 1, Current: w.rev, Fresh: true}, r)
}

func TestCarriedReadsEqualTheEngine(t *testing.T) {
	for seed := range uint64(4) {
		w := newWorld(t)
		w.rng = rand.New(rand.NewPCG(seed, 0))
		var requests []*pb.TxnRequest
		var sets []*Set
		for i := 0; i < 300 || len(sets) > 0; i++ {
			if r := w.txn(1); i < 300 && Plan(r, false) != nil {
				requests, sets = append(requests, r), append(sets, w.fetch(r, false, w.change))
			}
			for len(sets) > 0 && w.rng.IntN(3) > 0 {
				n := w.rng.IntN(len(sets))
				r, s := requests[n], sets[n]
				requests, sets = slices.Delete(requests, n, n+1), slices.Delete(sets, n, n+1)
				got, err := w.evaluate(r, s)
				if s.Release(); err == ErrCold {
					s = w.fetch(r, true, w.change)
					got, err = w.evaluate(r, s)
					s.Release()
				}
				if want, wantErr := w.evaluate(r, nil); err != wantErr || !proto.Equal(got.Response, want.Response) {
					t.Fatalf("seed %d: %v\ngot  %v, %v\nwant %v, %v", seed, r, got.Response, err, want.Response, wantErr)
				}
			}
		}
		if len(w.keys)+len(w.scanning) > 0 {
			t.Fatalf("seed %d: %d keys and %d sets with scans are still tracked", seed, len(w.keys), len(w.scanning))
		}
	}
}

func TestCarriedMemoryIsBounded(t *testing.T) {
	list := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{
		RequestRange: &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z")},
	}}}}
	for limit, want := range map[int64]error{4 << 20: rpctypes.ErrGRPCRequestTooManyRequests, 1 << 30: eval.ErrManyWrites} {
		w := newWorld(t)
		w.Memory = budget.New(limit)
		early, put := w.fetch(list, true, func() {}), w.fetch(&pb.PutRequest{Key: []byte("k0")}, true, func() {})
		for i := range 20 {
			w.write(fmt.Append(nil, "k", i), make([]byte, 1<<20))
		}
		for _, s := range []*Set{early, w.fetch(list, true, func() {})} {
			if _, err := w.evaluate(list, s); err != want || s.mu.reserved > min(limit, 17<<20) {
				t.Errorf("limit %d: %d bytes are carried, error %v", limit, s.mu.reserved, err)
			}
			s.Release()
		}
		if put.Release(); !w.Memory.Has(budget.Writes, w.Memory.Most(budget.Writes)) {
			t.Errorf("limit %d: memory was not released", limit)
		}
	}
}

func TestFullBudgetFailsOnlyWhatNeedsIt(t *testing.T) {
	w := newWorld(t)
	w.Memory = budget.New(1 << 20)
	w.Memory.Count(budget.Writes, 1<<20)
	large, hot := []byte("a"), []byte("h")
	w.write(large, make([]byte, 2*freeBytes))
	get := func(key, end []byte) []*pb.RequestOp {
		return []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key, RangeEnd: end}}}}
	}
	for r, want := range map[*pb.TxnRequest]error{
		{Success: get(large, nil)}:       rpctypes.ErrGRPCRequestTooManyRequests,
		{Success: get(hot, []byte("z"))}: nil,
		{Compare: []*pb.Compare{{Key: large, Result: pb.Compare_GREATER}}, Failure: get(large, nil)}: nil,
	} {
		s := w.fetch(r, true, func() {})
		for range 100 {
			w.write(hot, make([]byte, 100))
		}
		if _, err := w.evaluate(r, s); err != want {
			t.Errorf("%v: %v", r, err)
		}
	}
}

func TestChecksFindUnreportedWrite(t *testing.T) {
	w := newWorld(t)
	key := ids.UserKey([]byte("a"))
	w.write([]byte("a"), []byte("x"))
	view := w.Engine.View()
	defer view.Close()
	for mod, stale := range map[ids.Revision]bool{w.rev: false, w.rev - 1: true} {
		v := &storage.Version{Mod: mod, Create: mod, Version: 1}
		point := checkPoint(view, key, needVersions, v, true)
		scan := checkScan(view, ids.UserSpace, storage.ScanOptions{}, needVersions, []record{{key, v}})
		if (point != nil) != stale || (scan != nil) != stale {
			t.Errorf("revision %d: %v, %v", mod, point, scan)
		}
	}
}

func rangeOp(key, end string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte(key), RangeEnd: []byte(end)}}}
}

// smallRanges returns a Txn that reads n spans. The i-th has the key "k" and i.
func smallRanges(n int) *pb.TxnRequest {
	r := &pb.TxnRequest{}
	for i := range n {
		key := fmt.Sprint("k", i)
		r.Success = append(r.Success, rangeOp(key, key+"!"))
	}
	return r
}

// TestWorkOfManyScans counts what a nested Txn costs for each of its reads, and for each write that is applied meanwhile.
func TestWorkOfManyScans(t *testing.T) {
	const n = 5000
	w, r := newWorld(t), smallRanges(n)
	s := w.fetch(r, true, func() {})
	visited := 0
	for range w.scansIn(ids.UserSpan([]byte("k7"), nil)) {
		visited++
	}
	if len(s.scans) != n || visited != 1 {
		t.Errorf("a write visits %d of %d scans, want 1 of %d", visited, len(s.scans), n)
	}
	s.Release()

	// A wide read serves the others, wherever it is in the request. Its keys are merged with later writes only once.
	for i := range n {
		w.write(fmt.Append(nil, "k", i), []byte("old"))
	}
	r.Success = append(r.Success, rangeOp("k", "l"))
	s = w.fetch(r, true, func() {})
	defer s.Release()
	if len(s.scans) != 1 {
		t.Fatalf("%d scans are read, want 1", len(s.scans))
	}
	span := ids.UserSpan([]byte("k7"), []byte("k7!"))
	for _, value := range []string{"new", "newer"} {
		w.write([]byte("k7"), []byte(value))
		var got []record
		if allocations := testing.AllocsPerRun(100, func() { got = s.scans[0].current(span) }); allocations > 0 {
			t.Errorf("each read makes %v allocations", allocations)
		}
		if len(got) != 1 || string(got[0].version.Value) != value {
			t.Errorf("read %v, want the value %q", got, value)
		}
	}
}

// BenchmarkPlanNestedTxn plans scans, and looks each up. Its time per operation must hardly grow with their number.
func BenchmarkPlanNestedTxn(b *testing.B) {
	for _, n := range []int{500, 5000, 50_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			r := smallRanges(n)
			for b.Loop() {
				s := Plan(r, true)
				for _, sc := range s.scans {
					s.scan(sc.span, sc.at, sc.need)
				}
			}
			b.ReportMetric(float64(b.Elapsed())/float64(b.N*n), "ns/operation")
		})
	}
}
