package sim

import (
	"context"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// call does what a connection to a node does. It is refused while the node is down, waits while it is
// suspended, and breaks if the process dies. An answer counts if it was sent before that.
func call[T any](ctx context.Context, n *Node, f func(context.Context, *node.Node) (T, error)) (T, error) {
	type answer struct {
		resp T
		err  error
	}
	var none T
	p, err := n.gate(ctx, true)
	if err != nil {
		return none, err
	}
	ch := make(chan answer, 1)
	serving, cancel := context.WithCancel(n.c.login(ctx))
	defer context.AfterFunc(p.ctx, cancel)()
	defer cancel()
	n.c.wg.Go(func() {
		p.group.Enter()
		defer p.calls.Done()
		resp, err := f(serving, p.node)
		ch <- answer{resp, err}
	})
	select {
	case <-p.dead:
		return none, ErrReset
	case <-ctx.Done():
		return none, status.FromContextError(ctx.Err()).Err()
	case a := <-ch:
		switch q, err := n.gate(ctx, false); {
		case err != nil && status.Code(err) != codes.Unavailable:
			return none, err
		case q != p:
			return none, ErrReset
		}
		return a.resp, a.err
	}
}

// login adds the cluster's default token to a request that has no credentials of its own. Services that do not
// read tokens in the same process get the node's own permissions.
func (c *Cluster) login(ctx context.Context) context.Context {
	token := c.token.Load()
	if _, has := metadata.FromIncomingContext(ctx); has || token == nil {
		return ctx
	}
	return metadata.NewIncomingContext(auth.AsNode(ctx), metadata.Pairs(rpctypes.TokenFieldNameGRPC, *token))
}

// KV returns the node's KV service, as a connected client uses it. A request must not be changed after the
// call.
func (n *Node) KV() pb.KVServer { return kv{n: n} }

type kv struct {
	pb.UnimplementedKVServer
	n *Node
}

// of returns the service of a process. It checks permissions if the workloads have a token.
func (k kv) of(n *node.Node) pb.KVServer {
	if k.n.c.token.Load() != nil {
		return n.ClientKV()
	}
	return n.KV()
}

func (k kv) Put(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
	return call(ctx, k.n, func(ctx context.Context, n *node.Node) (*pb.PutResponse, error) { return k.of(n).Put(ctx, r) })
}

func (k kv) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	return call(ctx, k.n, func(ctx context.Context, n *node.Node) (*pb.RangeResponse, error) { return k.of(n).Range(ctx, r) })
}

func (k kv) DeleteRange(ctx context.Context, r *pb.DeleteRangeRequest) (*pb.DeleteRangeResponse, error) {
	return call(ctx, k.n, func(ctx context.Context, n *node.Node) (*pb.DeleteRangeResponse, error) {
		return k.of(n).DeleteRange(ctx, r)
	})
}

func (k kv) Txn(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	return call(ctx, k.n, func(ctx context.Context, n *node.Node) (*pb.TxnResponse, error) { return k.of(n).Txn(ctx, r) })
}

func (k kv) Compact(ctx context.Context, r *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	return call(ctx, k.n, func(ctx context.Context, n *node.Node) (*pb.CompactionResponse, error) {
		return k.of(n).Compact(ctx, r)
	})
}
