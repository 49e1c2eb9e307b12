package txn

import (
	"bytes"
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/eval/evaltest"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// TestPlanShowsEnough compares two evaluations of a request: one on the state that its plan shows of the
// ranges, one on the whole state. Answers must be equal, and so must versions and their order. For that,
// deletes whose keys only the ranges know are written out.
func TestPlanShowsEnough(t *testing.T) {
	compareEvaluations(t, func(_ *generator, _ *evaltest.Store, plan *eval.Plan, parts []*part) countingState {
		seen, err := newObserved(parts, plan.Blind)
		if err != nil {
			t.Fatal(err)
		}
		return seen
	})
}

// TestPagesShowEnough does the same for the state that a coordinator reads itself, in pages.
func TestPagesShowEnough(t *testing.T) {
	compareEvaluations(t, func(g *generator, store *evaltest.Store, _ *eval.Plan, _ []*part) countingState {
		return eval.NewPaged(&pager{state: contentsOf(store), rnd: g.rnd, bound: ids.UserKey(g.key())})
	})
}

// TestLastKeysAfterOwnDeletes: a read of the last keys looks past those that its transaction has deleted.
func TestLastKeysAfterOwnDeletes(t *testing.T) {
	store, txn := evaltest.New(), &pb.TxnRequest{}
	for _, key := range "abcdef" {
		store.Do(&pb.PutRequest{Key: []byte{byte(key)}})
	}
	store.Flush()
	for _, key := range "def" {
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{
			RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte{byte(key)}},
		}})
	}
	txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{
		Key: []byte("a"), RangeEnd: []byte("z"), Limit: 1, SortOrder: pb.RangeRequest_DESCEND,
	}}})
	state := eval.NewPaged(&pager{state: contentsOf(store), rnd: rand.New(rand.NewPCG(1, 0)), bound: ids.UserKey([]byte("b"))})
	got, err := eval.Txn(&eval.Env{Self: self, Current: store.Revision(), Fresh: true, State: state}, txn)
	if err != nil {
		t.Fatal(err)
	}
	last := got.Response.(*pb.TxnResponse).Responses[3].GetResponseRange()
	if len(last.Kvs) != 1 || string(last.Kvs[0].Key) != "c" || !last.More {
		t.Errorf("got %v, want key c and more", last)
	}
}

// contentsOf lets a pager read a store.
func contentsOf(store *evaltest.Store) func(ids.Span, ids.Revision) []*mvccpb.KeyValue {
	return func(s ids.Span, at ids.Revision) (kvs []*mvccpb.KeyValue) {
		_ = store.ScanAt(s, cmp.Or(at, store.Revision()), true, func(key []byte, v *storage.Version) bool {
			kvs = append(kvs, &mvccpb.KeyValue{Key: bytes.Clone(ids.EtcdKey(key)), CreateRevision: int64(v.Create),
				ModRevision: int64(v.Mod), Version: v.Version, Lease: v.Lease, Value: bytes.Clone(v.Value)})
			return true
		})
		return kvs
	}
}

func compareEvaluations(t *testing.T, stateOf func(*generator, *evaltest.Store, *eval.Plan, []*part) countingState) {
	seed := longtest.NextSeed(t)
	t.Logf("seed %d", seed)
	g := generator{rand.New(rand.NewPCG(seed, 0))}
	store := evaltest.New()
	blind, mutating, nothing := 0, 0, 0
	for i := range 6000 {
		op := g.request()
		if txn, ok := op.(*pb.TxnRequest); ok && eval.CheckTxn(txn, eval.DefaultLimits) != nil {
			continue
		}
		plan := eval.PlanOf(op)
		parts := g.parts(store, &plan)
		seen := stateOf(&g, store, &plan, parts)
		var past historic
		if err := past.read(t.Context(), reads{store: store}, &eval.Allowance{}, &plan, store.Revision()); err != nil {
			t.Fatal(err)
		}
		env := eval.Env{Self: self, Current: store.Revision(), Floor: store.Floor(), Fresh: true}
		env.State = store
		want, wantErr := evaluateOn(&env, op)
		env.State = seen
		if _, paged := seen.(*eval.Paged); !paged || i%2 == 0 { // a txn that only reads has no Env.Historic
			env.Historic = past.answer
		}
		got, gotErr := evaluateOn(&env, op)
		if wantErr != gotErr {
			t.Fatalf("%d: %v\nerror %v, want %v", i, op, gotErr, wantErr)
		}
		if wantErr != nil {
			nothing++
			continue
		}
		if !proto.Equal(want.Response, got.Response) || want.Mutates != got.Mutates {
			t.Fatalf("%d: %v\nanswer %v\nwant   %v", i, op, got.Response, want.Response)
		}
		blind += len(got.SpanDeletes)
		if got.Mutates {
			mutating++
		}
		if err := placeEffects(parts, seen, &got); err != nil {
			t.Fatalf("%d: %v: %v", i, op, err)
		}
		if w, g := want.Writes, writeOut(store, parts); !slices.EqualFunc(w, g, sameWrite) {
			t.Fatalf("%d: %v\nwrites %+v\nwant   %+v", i, op, g, w)
		}
		if g.rnd.IntN(3) > 0 {
			store.Do(op)
			store.Flush()
		}
	}
	t.Logf("%d mutating, %d refused, %d blind deletes", mutating, nothing, blind)
	if blind < 50 || mutating < 500 {
		t.Error("the requests are too tame")
	}
}

// pager serves a state as two ranges, whose pages often end early.
type pager struct {
	state func(ids.Span, ids.Revision) []*mvccpb.KeyValue
	rnd   *rand.Rand
	bound []byte
}

func (p *pager) Split(s ids.Span) ([]ids.Span, error) {
	return slices.DeleteFunc([]ids.Span{
		s.Intersect(ids.Span{Start: ids.UserSpace.Start, End: p.bound}),
		s.Intersect(ids.Span{Start: p.bound, End: ids.UserSpace.End}),
	}, ids.Span.Empty), nil
}

func (p *pager) Latest(key []byte, withValue bool) (v storage.Version, ok bool, _ error) {
	kvs, _, _ := p.Page(ids.Span{Start: key, End: ids.Next(key)}, 0, eval.Query{WithValue: withValue})
	if len(kvs) == 0 {
		return v, false, nil
	}
	return eval.VersionOf(kvs[0]), true, nil
}

func (p *pager) Page(s ids.Span, at ids.Revision, q eval.Query) ([]*mvccpb.KeyValue, bool, error) {
	within := func(r, least, most int64) bool { return r >= least && (most == 0 || r <= most) }
	all := slices.DeleteFunc(p.state(s, at), func(kv *mvccpb.KeyValue) bool {
		if !q.WithValue {
			kv.Value = nil
		}
		return !within(kv.ModRevision, q.MinMod, q.MaxMod) || !within(kv.CreateRevision, q.MinCreate, q.MaxCreate)
	})
	n := min(len(all), int(q.Limit)+1)
	page := all[:n]
	if q.Reverse {
		page = all[len(all)-n:]
	}
	if n > 0 && p.rnd.IntN(2) == 0 {
		page = page[:1+p.rnd.IntN(n)]
	}
	return page, len(page) < len(all), nil
}

func (p *pager) Count(shares []ids.Span, at ids.Revision) (counts []int64, _ error) {
	for _, s := range shares {
		counts = append(counts, int64(len(p.state(s, at))))
	}
	return counts, nil
}

// reads is a Net that only serves reads that name a revision.
type reads struct {
	Net
	store *evaltest.Store
}

func (r reads) Range(_ context.Context, req *pb.RangeRequest) (*pb.RangeResponse, error) {
	o := r.store.Do(req)
	if o.Err != nil {
		return nil, o.Err
	}
	return o.Response.(*pb.RangeResponse), nil
}

func evaluateOn(env *eval.Env, op proto.Message) (eval.Result, error) {
	if d, ok := op.(*pb.DeleteRangeRequest); ok {
		return eval.DeleteRange(env, d)
	}
	return eval.Txn(env, op.(*pb.TxnRequest))
}

func sameWrite(a, b eval.Write) bool {
	if a.Version.Tombstone { // if the delete is blind, only the range knows the lease
		a.PrevLease, b.PrevLease = 0, 0
	}
	return bytes.Equal(a.Key, b.Key) && a.PrevLease == b.PrevLease && a.Version.Op == b.Version.Op &&
		a.Version.Replaced == b.Version.Replaced && a.Version.Tombstone == b.Version.Tombstone && a.Version.Create == b.Version.Create &&
		a.Version.Version == b.Version.Version && bytes.Equal(a.Version.Value, b.Version.Value)
}

// writeOut returns what the ranges write for the parts' effects, in the order of events.
func writeOut(store *evaltest.Store, parts []*part) (out []eval.Write) {
	for _, p := range parts {
		for _, w := range p.effects.GetWrites() {
			v := storage.Version{Mod: self, Create: ids.Revision(w.Create), Version: w.Version, Lease: w.Lease, Op: w.Op,
				Tombstone: w.Tombstone, Value: w.Value, Replaced: w.Replaced}
			if v.Create == 0 && !v.Tombstone {
				v.Create = self
			}
			out = append(out, eval.Write{Key: w.Key, Version: v, PrevLease: w.PrevLease})
		}
		for _, d := range p.effects.GetDeletes() {
			op := d.Op
			_ = store.Scan(wire.SpanFromProto(d.Span), false, func(key []byte, _ *storage.Version) bool {
				out = append(out, eval.Write{Key: bytes.Clone(key), Version: storage.Version{Mod: self, Tombstone: true, Op: op}})
				op++
				return true
			})
			if op != d.Op+uint32(d.Count) {
				return nil
			}
		}
	}
	slices.SortFunc(out, func(a, b eval.Write) int { return int(a.Version.Op) - int(b.Version.Op) })
	return out
}

// generator makes requests on few keys, so that they overlap in all ways.
type generator struct{ rnd *rand.Rand }

func (g *generator) key() []byte {
	k := make([]byte, 1+g.rnd.IntN(2))
	for i := range k {
		k[i] = "\x00abcdef"[g.rnd.IntN(7)]
	}
	return k
}

func (g *generator) end() []byte {
	switch g.rnd.IntN(5) {
	case 0, 1:
		return nil
	case 2:
		return []byte{0}
	}
	return g.key()
}

func (g *generator) request() proto.Message {
	if g.rnd.IntN(10) == 0 {
		return &pb.DeleteRangeRequest{Key: g.key(), RangeEnd: g.end(), PrevKv: g.rnd.IntN(3) == 0}
	}
	return g.txn(2)
}

func (g *generator) txn(depth int) *pb.TxnRequest {
	r := &pb.TxnRequest{}
	for range g.rnd.IntN(3) {
		c := &pb.Compare{Key: g.key(), Target: pb.Compare_CompareTarget(g.rnd.IntN(5)), Result: pb.Compare_CompareResult(g.rnd.IntN(4))}
		if g.rnd.IntN(3) == 0 {
			c.RangeEnd = g.end()
		}
		switch c.Target {
		case pb.Compare_VALUE:
			c.TargetUnion = &pb.Compare_Value{Value: []byte{'0' + byte(g.rnd.IntN(4))}}
		case pb.Compare_MOD:
			c.TargetUnion = &pb.Compare_ModRevision{ModRevision: g.rnd.Int64N(2000)}
		case pb.Compare_CREATE:
			c.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: g.rnd.Int64N(2) * g.rnd.Int64N(2000)}
		}
		r.Compare = append(r.Compare, c)
	}
	for range g.rnd.IntN(4) {
		r.Success = append(r.Success, g.op(depth))
	}
	for range g.rnd.IntN(3) {
		r.Failure = append(r.Failure, g.op(depth))
	}
	return r
}

func (g *generator) op(depth int) *pb.RequestOp {
	switch n := g.rnd.IntN(10); {
	case n < 3:
		r := &pb.PutRequest{Key: g.key(), Value: []byte{'0' + byte(g.rnd.IntN(4))}, PrevKv: g.rnd.IntN(2) == 0}
		if g.rnd.IntN(8) == 0 {
			r.Value, r.IgnoreValue = nil, true
		}
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
	case n < 6:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{
			Key: g.key(), RangeEnd: g.end(), PrevKv: g.rnd.IntN(4) == 0}}}
	case n == 9 && depth > 0:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: g.txn(depth - 1)}}
	}
	r := &pb.RangeRequest{Key: g.key(), RangeEnd: g.end(), CountOnly: g.rnd.IntN(3) == 0, KeysOnly: g.rnd.IntN(3) == 0,
		Limit: g.rnd.Int64N(4), SortOrder: pb.RangeRequest_SortOrder(g.rnd.IntN(3)), SortTarget: pb.RangeRequest_SortTarget(g.rnd.IntN(5))}
	switch g.rnd.IntN(6) {
	case 0:
		r.MinModRevision = g.rnd.Int64N(2000)
	case 1:
		r.MaxCreateRevision = g.rnd.Int64N(2000)
	case 2:
		r.Revision = g.rnd.Int64N(2000)
	}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

// parts lays a plan out over random ranges, and answers for them from the store.
func (g *generator) parts(store *evaltest.Store, plan *eval.Plan) []*part {
	bounds := [][]byte{ids.UserSpace.Start}
	for range g.rnd.IntN(4) {
		bounds = append(bounds, ids.UserKey(g.key()))
	}
	slices.SortFunc(bounds, bytes.Compare)
	bounds = slices.CompactFunc(bounds, bytes.Equal)
	n := &node{bounds: bounds, w: &world{}}
	parts, err := layOut(context.Background(), n, plan)
	if err != nil {
		panic(err)
	}
	for _, p := range parts {
		for _, o := range p.observe {
			seen := &pontoonpb.Observation{}
			_ = store.Scan(o.span, o.want == pontoonpb.Observe_VALUES, func(key []byte, v *storage.Version) bool {
				seen.Count++
				if o.want != pontoonpb.Observe_COUNT {
					seen.Records = append(seen.Records, &pontoonpb.Record{Key: bytes.Clone(key), Create: int64(v.Create),
						Mod: int64(v.Mod), Version: v.Version, Lease: v.Lease, Value: bytes.Clone(v.Value)})
				}
				return true
			})
			p.reply.Observations = append(p.reply.Observations, seen)
		}
	}
	return parts
}
