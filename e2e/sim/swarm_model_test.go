package sim

// This file is a model of etcd's key-value semantics. It shares no code with the product, so that it finds errors in
// the evaluation of requests, too.

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"sort"

	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/rangegroup/eval/topk"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// modelStore is the history of the workload's keys. As in a watch event, a deletion has only a key and a revision.
type modelStore struct {
	revisions []int64 // that wrote something, in order
	writes    map[int64][]*mvccpb.KeyValue
	states    []modelState // states[i] precedes revisions[i], and the last one follows them all
}

// modelState has the live keys at one revision, in order.
type modelState []*mvccpb.KeyValue

func newModelStore(a archive) *modelStore {
	m := &modelStore{writes: map[int64][]*mvccpb.KeyValue{}, states: []modelState{nil}}
	for _, e := range a.sorted(true) {
		m.writes[e.Mod] = append(m.writes[e.Mod], &mvccpb.KeyValue{
			Key: []byte(e.Key), Value: []byte(e.Value), ModRevision: e.Mod, CreateRevision: e.Create, Version: e.Version, Lease: e.Lease,
		})
	}
	m.revisions = slices.Sorted(maps.Keys(m.writes))
	for i, rev := range m.revisions {
		state := slices.Clone(m.states[i])
		for _, kv := range m.writes[rev] {
			state = state.with(kv)
		}
		m.states = append(m.states, state)
	}
	return m
}

// between returns the states from one revision to another, inclusive.
func (m *modelStore) between(from, to int64) []modelState {
	index := func(rev int64) int {
		return sort.Search(len(m.revisions), func(i int) bool { return m.revisions[i] > rev })
	}
	return m.states[index(from) : index(max(from, to))+1]
}

func (m *modelStore) at(rev int64) modelState { return m.between(rev, rev)[0] }

// with applies a write in place.
func (s modelState) with(kv *mvccpb.KeyValue) modelState {
	i, found := slices.BinarySearchFunc(s, kv, func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Key, b.Key) })
	if found {
		s = slices.Delete(s, i, i+1)
	}
	if kv.Version > 0 {
		s = slices.Insert(s, i, kv)
	}
	return s
}

func (s modelState) where(keep func(*mvccpb.KeyValue) bool) (found modelState) {
	for _, kv := range s {
		if keep(kv) {
			found = append(found, kv)
		}
	}
	return found
}

func (s modelState) in(key, end []byte) modelState {
	span := history.Span{Key: string(key), End: string(end)}
	return s.where(func(kv *mvccpb.KeyValue) bool { return span.Covers(string(kv.Key)) })
}

func (s modelState) leasedBy(id int64) modelState {
	return s.where(func(kv *mvccpb.KeyValue) bool { return kv.Lease == id })
}

// fails reports whether a comparison is false.
func (s modelState) fails(c *pb.Compare) bool {
	kvs := s.in(c.Key, c.RangeEnd)
	if len(kvs) == 0 {
		if c.Target == pb.Compare_VALUE {
			return true
		}
		kvs = modelState{{}}
	}
	return slices.ContainsFunc(kvs, func(kv *mvccpb.KeyValue) bool {
		order := [...]int{
			pb.Compare_VERSION: cmp.Compare(kv.Version, c.GetVersion()),
			pb.Compare_CREATE:  cmp.Compare(kv.CreateRevision, c.GetCreateRevision()),
			pb.Compare_MOD:     cmp.Compare(kv.ModRevision, c.GetModRevision()),
			pb.Compare_VALUE:   bytes.Compare(kv.Value, c.GetValue()),
			pb.Compare_LEASE:   cmp.Compare(kv.Lease, c.GetLease()),
		}[c.Target]
		return ![...]bool{
			pb.Compare_EQUAL: order == 0, pb.Compare_GREATER: order > 0, pb.Compare_LESS: order < 0, pb.Compare_NOT_EQUAL: order != 0,
		}[c.Result]
	})
}

// list answers a Range request. One that has a sort target must have a sort order.
func (s modelState) list(r *pb.RangeRequest) *pb.RangeResponse {
	all := s.in(r.Key, r.RangeEnd)
	within := func(v, low, high int64) bool { return v >= low && (high == 0 || v <= high) }
	resp := &pb.RangeResponse{Count: int64(len(all)), Kvs: all.where(func(kv *mvccpb.KeyValue) bool {
		return !r.CountOnly && within(kv.ModRevision, r.MinModRevision, r.MaxModRevision) &&
			within(kv.CreateRevision, r.MinCreateRevision, r.MaxCreateRevision)
	})}
	sortKeys := slices.SortFunc[[]*mvccpb.KeyValue] // etcd leaves ties to this algorithm, too
	if r.Limit > 0 && int64(len(resp.Kvs)) > r.Limit && len(all) > topk.SmallKeys.Get() {
		sortKeys = slices.SortStableFunc
	}
	sortKeys(resp.Kvs, func(a, b *mvccpb.KeyValue) int {
		if r.SortOrder == pb.RangeRequest_DESCEND {
			a, b = b, a
		}
		return [...]int{
			pb.RangeRequest_KEY:     bytes.Compare(a.Key, b.Key),
			pb.RangeRequest_VERSION: cmp.Compare(a.Version, b.Version),
			pb.RangeRequest_CREATE:  cmp.Compare(a.CreateRevision, b.CreateRevision),
			pb.RangeRequest_MOD:     cmp.Compare(a.ModRevision, b.ModRevision),
			pb.RangeRequest_VALUE:   bytes.Compare(a.Value, b.Value),
		}[r.SortTarget]
	})
	if r.Limit > 0 && int64(len(resp.Kvs)) > r.Limit {
		resp.Kvs, resp.More = resp.Kvs[:r.Limit], true
	}
	if r.KeysOnly {
		for i, kv := range resp.Kvs {
			resp.Kvs[i] = &mvccpb.KeyValue{
				Key: kv.Key, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version, Lease: kv.Lease,
			}
		}
	}
	return resp
}

// modelTxn is the evaluation of one transaction.
type modelTxn struct {
	store         *modelStore
	before, state modelState
	revision      int64 // of its writes

	resp        *pb.TxnResponse // without headers
	writes      []*mvccpb.KeyValue
	keyNotFound bool // the transaction is rejected
}

// evaluate runs a transaction on a state, which it does not change.
func (m *modelStore) evaluate(req *pb.TxnRequest, on modelState, revision int64) *modelTxn {
	x := &modelTxn{store: m, before: on, state: slices.Clone(on), revision: revision}
	x.resp = x.txn(req)
	return x
}

func (x *modelTxn) txn(req *pb.TxnRequest) *pb.TxnResponse {
	resp, ops := &pb.TxnResponse{}, req.Failure
	if !slices.ContainsFunc(req.Compare, x.before.fails) {
		resp.Succeeded, ops = true, req.Success
	}
	for _, op := range ops {
		var result any
		switch op := op.Request.(type) {
		case *pb.RequestOp_RequestPut:
			result = x.put(op.RequestPut)
		case *pb.RequestOp_RequestDeleteRange:
			result = x.delete(op.RequestDeleteRange)
		case *pb.RequestOp_RequestTxn:
			result = x.txn(op.RequestTxn)
		case *pb.RequestOp_RequestRange:
			state := x.state
			if op.RequestRange.Revision > 0 {
				state = x.store.at(op.RequestRange.Revision)
			}
			result = state.list(op.RequestRange)
		}
		resp.Responses = append(resp.Responses, asResponseOp(result))
	}
	return resp
}

func (x *modelTxn) write(kv *mvccpb.KeyValue) {
	kv.ModRevision = x.revision
	x.state, x.writes = x.state.with(kv), append(x.writes, kv)
}

func (x *modelTxn) put(r *pb.PutRequest) *pb.PutResponse {
	kv, resp := &mvccpb.KeyValue{Key: r.Key, Value: r.Value, Lease: r.Lease, CreateRevision: x.revision, Version: 1}, &pb.PutResponse{}
	for _, prev := range x.state.in(r.Key, nil) {
		kv.CreateRevision, kv.Version = prev.CreateRevision, prev.Version+1
		if r.IgnoreValue {
			kv.Value = prev.Value
		}
		if r.IgnoreLease {
			kv.Lease = prev.Lease
		}
		if r.PrevKv {
			resp.PrevKv = prev
		}
	}
	x.keyNotFound = x.keyNotFound || kv.Version == 1 && (r.IgnoreValue || r.IgnoreLease)
	x.write(kv)
	return resp
}

func (x *modelTxn) delete(r *pb.DeleteRangeRequest) *pb.DeleteRangeResponse {
	resp := &pb.DeleteRangeResponse{}
	for _, kv := range x.state.in(r.Key, r.RangeEnd) {
		x.write(&mvccpb.KeyValue{Key: kv.Key})
		if resp.Deleted++; r.PrevKv {
			resp.PrevKvs = append(resp.PrevKvs, kv)
		}
	}
	return resp
}

func asRequestOp(request any) *pb.RequestOp {
	switch r := request.(type) {
	case *pb.PutRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
	case *pb.RangeRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
	case *pb.DeleteRangeRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}}
	}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: request.(*pb.TxnRequest)}}
}

func asResponseOp(response any) *pb.ResponseOp {
	switch r := response.(type) {
	case *pb.PutResponse:
		return &pb.ResponseOp{Response: &pb.ResponseOp_ResponsePut{ResponsePut: r}}
	case *pb.RangeResponse:
		return &pb.ResponseOp{Response: &pb.ResponseOp_ResponseRange{ResponseRange: r}}
	case *pb.DeleteRangeResponse:
		return &pb.ResponseOp{Response: &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: r}}
	}
	return &pb.ResponseOp{Response: &pb.ResponseOp_ResponseTxn{ResponseTxn: response.(*pb.TxnResponse)}}
}

// leafOps returns the operations in all branches of a transaction and of its nested ones.
func leafOps(req *pb.TxnRequest) (ops []*pb.RequestOp) {
	for _, op := range slices.Concat(req.Success, req.Failure) {
		if nested := op.GetRequestTxn(); nested != nil {
			ops = append(ops, leafOps(nested)...)
		} else {
			ops = append(ops, op)
		}
	}
	return ops
}

// stripHeaders removes all headers from a response, and reports whether its transaction wrote anything.
func stripHeaders(resp *pb.TxnResponse) (wrote bool) {
	resp.Header = nil
	for _, op := range resp.Responses {
		switch op := op.Response.(type) {
		case *pb.ResponseOp_ResponsePut:
			op.ResponsePut.Header, wrote = nil, true
		case *pb.ResponseOp_ResponseDeleteRange:
			op.ResponseDeleteRange.Header, wrote = nil, wrote || op.ResponseDeleteRange.Deleted > 0
		case *pb.ResponseOp_ResponseRange:
			op.ResponseRange.Header = nil
		case *pb.ResponseOp_ResponseTxn:
			wrote = stripHeaders(op.ResponseTxn) || wrote
		}
	}
	return wrote
}
