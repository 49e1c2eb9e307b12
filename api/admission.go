package api

import (
	"bytes"
	"context"
	"errors"
	"net"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"github.com/pontoon-kv/pontoon/api/throttle"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

const (
	// requestBytes is what a request takes besides its keys and values: its goroutine, its context, and what
	// the layers below note of it.
	requestBytes = 16 << 10
	// writeCopies is how often the bytes of a write are in memory until it is answered: in the request, the
	// log entry, the message to the other replicas, and the batch for the engine.
	writeCopies = 4
	// readBytes is what a small read takes.
	readBytes = 64 << 10
)

// admit reserves the memory for a request of a class, or refuses it. Unless there is an error, the caller must release the grant.
func (svc *Services) admit(ctx context.Context, c budget.Class, bytes int64) (budget.Grant, error) {
	if g, ok := svc.memory.TakeNow(c, bytes); ok { // without identifying the user
		return g, nil
	}
	g, err := svc.memory.Take(ctx, c, budget.Flow{Client: svc.guard.User(ctx)}, bytes)
	if err != nil {
		return g, svc.refused(ctx, err)
	}
	return g, nil
}

// awaitDisks waits until the replicas of a write can absorb it, or rejects it.
func (svc *Services) awaitDisks(ctx context.Context, m *router.Mutation, size int) error {
	switch err := svc.throttle.Admit(ctx, writtenSpans(m), size); {
	case errors.Is(err, throttle.ErrOverloaded):
		svc.overloaded.Inc()
		svc.limited.Warn("rejected a write; write more slowly, or add nodes or disk bandwidth", zap.Error(err))
		return rpctypes.ErrGRPCRequestTooManyRequests
	case err != nil:
		return router.TimeoutError(ctx, err)
	}
	return nil
}

func writtenSpans(m *router.Mutation) []ids.Span {
	if m.Kind == pontoonpb.RangeCall_TXN {
		return m.Spans.Writes
	}
	return []ids.Span{m.Span}
}

// covers reports whether a grant has the memory for the response of a small read, or gets it at once.
func covers(g *budget.Grant, resp *pb.RangeResponse) bool {
	if sendbuf.SizeOf(resp) < sendbuf.CountedBytes {
		return true
	}
	more := int64(proto.Size(resp)) - g.Bytes()
	return more <= 0 || g.More(more)
}

// refused returns the client's error for a request that got no memory. Nothing of it was executed.
func (svc *Services) refused(ctx context.Context, err error) error {
	var why *budget.RefusedError
	if !errors.As(err, &why) {
		return router.TimeoutError(ctx, err)
	}
	svc.overloaded.Inc()
	svc.limited.Warn("rejected a request for lack of memory", zap.Stringer("class", why.Class),
		zap.Int64("bytes", why.Bytes), zap.Int64("in-use", why.Granted), zap.Int64("limit", why.Limit),
		zap.Duration("waited", why.Waited))
	if why.Large {
		return sendbuf.TooLarge(why.Bytes, svc.memory.Most(budget.Lists))
	}
	return rpctypes.ErrGRPCRequestTooManyRequests
}

// flowOf returns the flow of a list: by user, or by address if there is none.
func (svc *Services) flowOf(ctx context.Context, key []byte) budget.Flow {
	client := svc.guard.User(ctx)
	if client == "" {
		client = guard.Address(ctx)
		if host, _, err := net.SplitHostPort(client); err == nil {
			client = host
		}
	}
	return budget.FlowOf(client, bytes.TrimPrefix(key, namespace.Of(ctx)))
}
