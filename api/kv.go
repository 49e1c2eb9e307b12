package api

import (
	"context"
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/api/inflight"
	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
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
	svc *Services
}

// Put implements etcdserverpb.KVServer.
func (s *kvServer) Put(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
	if err := eval.CheckPut(r, s.svc.cfg.Limits); err != nil {
		return nil, err
	}
	m := router.PutMutation(r)
	return as[*pb.PutResponse](s.svc.write(ctx, &m, len(r.Key)+len(r.Value)))
}

// DeleteRange implements etcdserverpb.KVServer.
func (s *kvServer) DeleteRange(ctx context.Context, r *pb.DeleteRangeRequest) (*pb.DeleteRangeResponse, error) {
	if err := eval.CheckDelete(r, s.svc.cfg.Limits); err != nil {
		return nil, err
	}
	m := router.DeleteMutation(r)
	return as[*pb.DeleteRangeResponse](s.svc.write(ctx, &m, len(r.Key)+len(r.RangeEnd)))
}

// Txn implements etcdserverpb.KVServer.
func (s *kvServer) Txn(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	limits, adopter := s.svc.cfg.Limits, gate.FromAdopter(r)
	if adopter {
		limits.MaxRequestBytes += gate.RecordBytesMax
	} else {
		limits.MaxRequestBytes += guardAllowance(ctx, r)
	}
	if err := checkTxn(ctx, r, limits); err != nil {
		return nil, err
	}
	if err := s.svc.confine(ctx, r); err != nil {
		return nil, err
	}
	if adopter {
		return gate.Commit(ctx, r, s.txn)
	}
	return s.txn(ctx, r)
}

// guardAllowance returns by how much a bulk write of a single key may exceed the size limit. Its guard repeats the key,
// so it could otherwise not restore a value that a Put has stored.
func guardAllowance(ctx context.Context, r *pb.TxnRequest) int {
	const framingBytes = 64
	if len(r.Compare) != 1 || len(r.Success) != 1 || len(r.Failure) != 0 {
		return 0
	}
	put := r.Success[0].GetRequestPut()
	if put == nil || binding.Of(ctx, r) == nil {
		return 0
	}
	return min(proto.Size(r)-proto.Size(put), len(put.Key)+framingBytes)
}

// txn serves a request that has passed the checks.
func (s *kvServer) txn(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	m := router.TxnMutation(r)
	return as[*pb.TxnResponse](s.svc.write(ctx, &m, proto.Size(r)))
}

// as converts a result to the type of a method.
func as[T proto.Message](resp proto.Message, err error) (out T, _ error) {
	if err != nil {
		return out, err
	}
	return resp.(T), nil
}

// write serves a write of the given size that has passed the checks.
func (svc *Services) write(ctx context.Context, m *router.Mutation, size int) (proto.Message, error) {
	resp, err := svc.mutate(ctx, m, size)
	if err == nil {
		err = svc.adoptions.Acknowledge(m.Op)
	}
	if err != nil {
		return nil, err
	}
	sampleWrite(&svc.pace.sampled, m)
	svc.fill(headerOf(resp))
	return resp, nil
}

// mutate sends a write to its range, if the node can take it.
func (svc *Services) mutate(ctx context.Context, m *router.Mutation, size int) (_ proto.Message, err error) {
	if err := svc.guard.Checked(ctx); err != nil {
		return nil, err
	}
	w := pendingWrite{svc: svc, ctx: ctx, m: m, size: size}
	defer func() { w.done(err) }()
	if err := w.await(); err != nil {
		return nil, err
	}
	m.Txner = svc.txner
	if len(m.Spans.Writes) == 0 && len(m.Spans.Reads) > 0 {
		resp, err := svc.readTxn(ctx, m)
		if err != nil {
			return nil, err
		}
		return resp, svc.checkOpen(ctx, m.Op)
	}
	return svc.client.Write(ctx, m)
}

// Range implements etcdserverpb.KVServer.
func (s *kvServer) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	if err := eval.CheckRange(r); err != nil {
		return nil, err
	}
	if err := s.svc.confine(ctx, r); err != nil {
		return nil, err
	}
	return s.svc.read(ctx, r)
}

// read serves a request that has passed the checks.
func (svc *Services) read(ctx context.Context, r *pb.RangeRequest) (_ *pb.RangeResponse, err error) {
	if err := svc.checkOpen(ctx, r); err != nil {
		return nil, err
	}
	if err := svc.quotas.admit(ctx, r); err != nil {
		return nil, err
	}
	turn, err := svc.awaitTurn(ctx, readCost(r), len(r.Key)+len(r.RangeEnd), func() inflight.Lane { return readLane(svc.client, r, 0) })
	if err != nil {
		return nil, err
	}
	defer func() { turn.Done(err) }()
	return svc.readInTurn(ctx, r, &turn)
}

// readInTurn is read for a request that has its ticket.
func (svc *Services) readInTurn(ctx context.Context, r *pb.RangeRequest, turn *inflight.Ticket) (resp *pb.RangeResponse, err error) {
	if err := svc.guard.Checked(ctx); err != nil {
		return nil, err
	}
	if isSmall(r) {
		resp, err = svc.small(ctx, r, turn)
	} else {
		resp, err = svc.list(ctx, r, turn)
	}
	if err == nil {
		err = svc.checkOpen(ctx, r) // a copy may have begun while the read was waiting for its range
	}
	if err != nil {
		return nil, err
	}
	svc.fill(resp.Header)
	return resp, nil
}

// RangeStream implements etcdserverpb.KVServer.
func (s *kvServer) RangeStream(req *pb.RangeRequest, out pb.KV_RangeStreamServer) error {
	if err := eval.CheckRangeStream(req); err != nil {
		return err
	}
	svc, ctx := s.svc, out.Context()
	if err := svc.guard.Checked(ctx); err != nil {
		return err
	}
	if err := svc.confine(ctx, req); err != nil {
		return err
	}
	if req.CountOnly {
		resp, err := svc.read(ctx, req)
		if err != nil {
			return err
		}
		resp.Kvs = nil
		return out.Send(&pb.RangeStreamResponse{RangeResponse: resp})
	}
	if err := svc.checkOpen(ctx, req); err != nil {
		return err
	}
	if err := svc.quotas.admit(ctx, req); err != nil {
		return err
	}
	if err := s.awaitRanges(ctx, req); err != nil {
		return err
	}
	g, err := svc.memory.Take(ctx, budget.Lists, svc.flowOf(ctx, req.Key), chunkBytes)
	if err != nil {
		return svc.refused(ctx, err)
	}
	defer sendbuf.Reserve(ctx, g)()
	turn, err := svc.awaitTurn(ctx, readCost(req), 0, func() inflight.Lane { return readLane(svc.client, req, 0) })
	if err != nil {
		return err
	}
	defer turn.Cancel()
	return svc.client.Stream(ctx, req, func(chunk *pb.RangeResponse) error {
		turn.Done(nil) // after the first chunk, the client sets the pace
		if err := svc.checkOpen(ctx, req); err != nil {
			return err
		}
		if chunk.Header != nil {
			svc.fill(chunk.Header)
		}
		return out.Send(&pb.RangeStreamResponse{RangeResponse: chunk})
	})
}

// awaitRanges keeps streams that wait for an unavailable range from taking all the memory for lists. Once that is getting
// short, a stream first counts its keys, which needs the same ranges and little memory.
func (s *kvServer) awaitRanges(ctx context.Context, req *pb.RangeRequest) error {
	if memory := s.svc.memory; memory.Has(budget.Lists, memory.Most(budget.Lists)/2) {
		return nil
	}
	count := &pb.RangeRequest{Key: req.Key, RangeEnd: req.RangeEnd, Revision: req.Revision, Serializable: req.Serializable, CountOnly: true}
	turn, err := s.svc.awaitTurn(ctx, readCost(count), 0, func() inflight.Lane { return readLane(s.svc.client, count, 0) })
	if err != nil {
		return err
	}
	_, err = s.svc.readSmall(ctx, count)
	turn.Done(err)
	return err
}

// Compact implements etcdserverpb.KVServer.
func (s *kvServer) Compact(ctx context.Context, r *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	svc := s.svc
	if err := svc.guard.Checked(ctx); err != nil {
		return nil, err
	}
	caller := ctx
	ctx, cancel := context.WithTimeout(caller, svc.timeout)
	defer cancel()
	if len(namespace.Of(ctx)) > 0 {
		return svc.compactTenant(ctx, r.Revision)
	}
	if err := svc.cluster.Compact(ctx, ids.Revision(r.Revision)); err != nil {
		return nil, svc.clusterError(ctx, err)
	}
	svc.client.NoteCompacted(ids.Revision(r.Revision))
	if r.Physical {
		if err := svc.admin.CollectAll(caller, r.Revision); err != nil {
			return nil, err
		}
		ctx, cancel = context.WithTimeout(caller, svc.timeout)
		defer cancel()
	}
	current, _, err := svc.cluster.Confirm(ctx)
	if err != nil {
		return nil, svc.clusterError(ctx, err)
	}
	h := &pb.ResponseHeader{Revision: int64(current)}
	svc.fill(h)
	return &pb.CompactionResponse{Header: h}, nil
}

// clusterError returns the client's error for an error of the Cluster.
func (svc *Services) clusterError(ctx context.Context, err error) error {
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
	panic(fmt.Sprintf("api: unexpected response type %T for a write", resp))
}

// ensure returns a response's header. It makes one if it is missing.
func ensure(h **pb.ResponseHeader) *pb.ResponseHeader {
	if *h == nil {
		*h = &pb.ResponseHeader{}
	}
	return *h
}
