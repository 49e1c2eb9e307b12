package api

import (
	"context"
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/api/inflight"
	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// kvServer is etcd's KV service.
type kvServer struct {
	pb.UnimplementedKVServer
	rt *Router
}

// Put implements etcdserverpb.KVServer.
func (s *kvServer) Put(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
	if err := eval.CheckPut(r, s.rt.cfg.Limits); err != nil {
		return nil, err
	}
	m := router.PutMutation(r)
	return as[*pb.PutResponse](s.rt.write(ctx, &m, len(r.Key)+len(r.Value)))
}

// DeleteRange implements etcdserverpb.KVServer.
func (s *kvServer) DeleteRange(ctx context.Context, r *pb.DeleteRangeRequest) (*pb.DeleteRangeResponse, error) {
	if err := eval.CheckDelete(r, s.rt.cfg.Limits); err != nil {
		return nil, err
	}
	m := router.DeleteMutation(r)
	return as[*pb.DeleteRangeResponse](s.rt.write(ctx, &m, len(r.Key)+len(r.RangeEnd)))
}

// Txn implements etcdserverpb.KVServer.
func (s *kvServer) Txn(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	limits, adopter := s.rt.cfg.Limits, gate.FromAdopter(r)
	if adopter {
		limits.MaxRequestBytes += gate.RecordBytesMax
	}
	if err := checkTxn(ctx, r, limits); err != nil {
		return nil, err
	}
	if err := s.rt.confine(ctx, r); err != nil {
		return nil, err
	}
	if adopter {
		return gate.Commit(ctx, r, s.txn)
	}
	return s.txn(ctx, r)
}

// txn serves a request that has passed the checks.
func (s *kvServer) txn(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	m := router.TxnMutation(r)
	return as[*pb.TxnResponse](s.rt.write(ctx, &m, proto.Size(r)))
}

// as converts a result to the type of a method.
func as[T proto.Message](resp proto.Message, err error) (out T, _ error) {
	if err != nil {
		return out, err
	}
	return resp.(T), nil
}

// write serves a write of the given size that has passed the checks.
func (rt *Router) write(ctx context.Context, m *router.Mutation, size int) (proto.Message, error) {
	resp, err := rt.mutate(ctx, m, size)
	if err == nil {
		err = rt.adoptions.Acknowledge(m.Op)
	}
	if err != nil {
		return nil, err
	}
	rt.fill(headerOf(resp))
	return resp, nil
}

// mutate sends a write to its range, if the node can take it.
func (rt *Router) mutate(ctx context.Context, m *router.Mutation, size int) (_ proto.Message, err error) {
	if err := rt.guard.Checked(ctx); err != nil {
		return nil, err
	}
	w := pendingWrite{rt: rt, ctx: ctx, m: m, size: size}
	defer func() { w.done(err) }()
	if err := w.await(); err != nil {
		return nil, err
	}
	m.Txner = rt.txner
	if len(m.Spans.Writes) == 0 && len(m.Spans.Reads) > 0 {
		return rt.readTxn(ctx, m)
	}
	return rt.client.Write(ctx, m)
}

// checkOpen rejects a write to a prefix that is being adopted, or has moved away.
func (rt *Router) checkOpen(ctx context.Context, op proto.Message) error {
	if rt.adoptions.AdmitNow(op) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, rt.timeout)
	defer cancel()
	if err := rt.adoptions.Admit(ctx, op); err != nil {
		return rt.clusterError(ctx, err)
	}
	return nil
}

// Range implements etcdserverpb.KVServer.
func (s *kvServer) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	if err := eval.CheckRange(r); err != nil {
		return nil, err
	}
	if err := s.rt.confine(ctx, r); err != nil {
		return nil, err
	}
	return s.rt.read(ctx, r)
}

// read serves a request that has passed the checks.
func (rt *Router) read(ctx context.Context, r *pb.RangeRequest) (_ *pb.RangeResponse, err error) {
	if err := rt.quotas.admit(ctx, r); err != nil {
		return nil, err
	}
	turn, err := rt.awaitTurn(ctx, readCost(r), len(r.Key)+len(r.RangeEnd), func() inflight.Lane { return readLane(rt.client, r, 0) })
	if err != nil {
		return nil, err
	}
	defer func() { turn.Done(err) }()
	return rt.readInTurn(ctx, r, &turn)
}

// readInTurn is read for a request that has its ticket.
func (rt *Router) readInTurn(ctx context.Context, r *pb.RangeRequest, turn *inflight.Ticket) (resp *pb.RangeResponse, err error) {
	if err := rt.guard.Checked(ctx); err != nil {
		return nil, err
	}
	if isSmall(r) {
		resp, err = rt.small(ctx, r, turn)
	} else {
		resp, err = rt.list(ctx, r, turn)
	}
	if err != nil {
		return nil, err
	}
	rt.fill(resp.Header)
	return resp, nil
}

// RangeStream implements etcdserverpb.KVServer.
func (s *kvServer) RangeStream(req *pb.RangeRequest, out pb.KV_RangeStreamServer) error {
	if err := eval.CheckRangeStream(req); err != nil {
		return err
	}
	rt, ctx := s.rt, out.Context()
	if err := rt.guard.Checked(ctx); err != nil {
		return err
	}
	if err := rt.confine(ctx, req); err != nil {
		return err
	}
	if req.CountOnly {
		resp, err := rt.read(ctx, req)
		if err != nil {
			return err
		}
		resp.Kvs = nil
		return out.Send(&pb.RangeStreamResponse{RangeResponse: resp})
	}
	if err := rt.quotas.admit(ctx, req); err != nil {
		return err
	}
	if err := s.awaitRanges(ctx, req); err != nil {
		return err
	}
	g, err := rt.memory.Take(ctx, budget.Lists, rt.flowOf(ctx, req.Key), chunkBytes)
	if err != nil {
		return rt.refused(ctx, err)
	}
	defer sendbuf.Reserve(ctx, g)()
	turn, err := rt.awaitTurn(ctx, readCost(req), 0, func() inflight.Lane { return readLane(rt.client, req, 0) })
	if err != nil {
		return err
	}
	defer turn.Cancel()
	return rt.client.Stream(ctx, req, func(chunk *pb.RangeResponse) error {
		turn.Done(nil) // after the first chunk, the client sets the pace
		if chunk.Header != nil {
			rt.fill(chunk.Header)
		}
		return out.Send(&pb.RangeStreamResponse{RangeResponse: chunk})
	})
}

// awaitRanges keeps streams that wait for an unavailable range from taking all the memory for lists. Once that is getting
// short, a stream first counts its keys, which needs the same ranges and little memory.
func (s *kvServer) awaitRanges(ctx context.Context, req *pb.RangeRequest) error {
	if memory := s.rt.memory; memory.Has(budget.Lists, memory.Most(budget.Lists)/2) {
		return nil
	}
	count := &pb.RangeRequest{Key: req.Key, RangeEnd: req.RangeEnd, Revision: req.Revision, Serializable: req.Serializable, CountOnly: true}
	turn, err := s.rt.awaitTurn(ctx, readCost(count), 0, func() inflight.Lane { return readLane(s.rt.client, count, 0) })
	if err != nil {
		return err
	}
	_, err = s.rt.readSmall(ctx, count)
	turn.Done(err)
	return err
}

// Compact implements etcdserverpb.KVServer.
func (s *kvServer) Compact(ctx context.Context, r *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	rt := s.rt
	if err := rt.guard.Checked(ctx); err != nil {
		return nil, err
	}
	caller := ctx
	ctx, cancel := context.WithTimeout(caller, rt.timeout)
	defer cancel()
	if len(namespace.Of(ctx)) > 0 {
		return rt.compactTenant(ctx, r.Revision)
	}
	if err := rt.cluster.Compact(ctx, ids.Revision(r.Revision)); err != nil {
		return nil, rt.clusterError(ctx, err)
	}
	rt.client.NoteCompacted(ids.Revision(r.Revision))
	if r.Physical {
		if err := rt.admin.CollectAll(caller, r.Revision); err != nil {
			return nil, err
		}
		ctx, cancel = context.WithTimeout(caller, rt.timeout)
		defer cancel()
	}
	current, _, err := rt.cluster.Confirm(ctx)
	if err != nil {
		return nil, rt.clusterError(ctx, err)
	}
	h := &pb.ResponseHeader{Revision: int64(current)}
	rt.fill(h)
	return &pb.CompactionResponse{Header: h}, nil
}

// clusterError returns the client's error for an error of the Cluster.
func (rt *Router) clusterError(ctx context.Context, err error) error {
	var ambiguous *ids.AmbiguousError
	switch {
	case router.IsContext(err), ids.Retryable(err), errors.As(err, &ambiguous):
		return router.TimeoutError(ctx, err)
	}
	return router.Safe(err)
}

// headerOf returns the header of the response to a write. It makes one if it is missing.
func headerOf(resp proto.Message) *pb.ResponseHeader {
	switch r := resp.(type) {
	case *pb.PutResponse:
		return ensure(&r.Header)
	case *pb.DeleteRangeResponse:
		return ensure(&r.Header)
	case *pb.TxnResponse:
		return ensure(&r.Header)
	}
	panic(fmt.Sprintf("router: unexpected response type %T for a write", resp))
}

// ensure returns a response's header. It makes one if it is missing.
func ensure(h **pb.ResponseHeader) *pb.ResponseHeader {
	if *h == nil {
		*h = &pb.ResponseHeader{}
	}
	return *h
}
