package api

import (
	"context"

	"github.com/pontoon-kv/pontoon/api/guard"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Auth returns etcd's Auth service. Callers in the same process need auth.AsNode for changes while auth is
// on.
func (svc *Services) Auth() pb.AuthServer { return &authServer{svc: svc} }

// ClientKV returns the KV service as a client gets it, for callers in the same process. The client is the one
// whose token is in the incoming metadata of a call's context. KV needs no token, and serves only requests of
// the node itself while auth is on.
func (svc *Services) ClientKV() pb.KVServer { return clientKV{svc: svc, kv: kvServer{svc: svc}} }

type clientKV struct {
	pb.UnimplementedKVServer
	svc *Services
	kv  kvServer
}

// passed calls a method of a service if the client may make the request.
func passed[Q, R any](
	ctx context.Context, svc *Services, method string, req Q, serve func(context.Context, Q) (R, error),
) (R, error) {
	t := svc.translate(ctx, req)
	resp, err := svc.serveTranslated(ctx, method, guard.RuleOf(method), &t, func(ctx context.Context, full any) (any, error) {
		return serve(ctx, full.(Q))
	})
	if err != nil {
		var none R
		return none, err
	}
	return resp.(R), nil
}

// Range implements etcdserverpb.KVServer.
func (c clientKV) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	return passed(ctx, c.svc, pb.KV_Range_FullMethodName, r, c.kv.Range)
}

// Put implements etcdserverpb.KVServer.
func (c clientKV) Put(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
	return passed(ctx, c.svc, pb.KV_Put_FullMethodName, r, c.kv.Put)
}

// DeleteRange implements etcdserverpb.KVServer.
func (c clientKV) DeleteRange(
	ctx context.Context, r *pb.DeleteRangeRequest,
) (*pb.DeleteRangeResponse, error) {
	return passed(ctx, c.svc, pb.KV_DeleteRange_FullMethodName, r, c.kv.DeleteRange)
}

// Txn implements etcdserverpb.KVServer.
func (c clientKV) Txn(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	return passed(ctx, c.svc, pb.KV_Txn_FullMethodName, r, c.kv.Txn)
}

// Compact implements etcdserverpb.KVServer.
func (c clientKV) Compact(ctx context.Context, r *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	return passed(ctx, c.svc, pb.KV_Compact_FullMethodName, r, c.kv.Compact)
}
