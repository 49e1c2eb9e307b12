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

// admission is what a request was admitted with.
type admission struct {
	svc   *Services
	grant budget.Grant
	size  int64 // for Config.InFlightBytes
}

// admit admits a request of a class, or refuses it. size is that of its keys and values, and bytes is what it
// takes of the memory. Unless there is an error, the caller must call done.
func (svc *Services) admit(ctx context.Context, c budget.Class, size, bytes int64) (a admission, err error) {
	a = admission{svc: svc, size: size}
	if !a.count() {
		svc.overloaded.Inc()
		return a, rpctypes.ErrGRPCRequestTooManyRequests
	}
	var ok bool
	if a.grant, ok = svc.memory.TakeNow(c, bytes); ok { // without identifying the user
		return a, nil
	}
	if a.grant, err = svc.memory.Take(ctx, c, budget.Flow{Client: svc.guard.User(ctx)}, bytes); err != nil {
		a.done()
		return a, svc.refused(ctx, err)
	}
	return a, nil
}

// count counts the request as under way, unless the configured limits are reached.
func (a *admission) count() bool {
	svc := a.svc
	if svc.cfg.InFlightMax <= 0 && svc.cfg.InFlightBytes <= 0 {
		return true
	}
	requests, bytes := svc.inFlight.requests.Add(1), svc.inFlight.bytes.Add(a.size)
	if (svc.cfg.InFlightMax <= 0 || requests <= svc.cfg.InFlightMax) &&
		(svc.cfg.InFlightBytes <= 0 || bytes <= svc.cfg.InFlightBytes) {
		return true
	}
	a.done()
	return false
}

// admitNow is admit if that is possible without waiting.
func (svc *Services) admitNow(c budget.Class, size, bytes int64) (a admission, ok bool) {
	a = admission{svc: svc, size: size}
	if !a.count() {
		return a, false
	}
	if a.grant, ok = svc.memory.TakeNow(c, bytes); !ok {
		a.done()
	}
	return a, ok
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

// covers reports whether the admission has the memory for the response of a small read, or gets it at once.
func (a *admission) covers(resp *pb.RangeResponse) bool {
	if sendbuf.SizeOf(resp) < sendbuf.CountedBytes {
		return true
	}
	more := int64(proto.Size(resp)) - a.grant.Bytes()
	return more <= 0 || a.grant.More(more)
}

func (a *admission) done() {
	a.grant.Done()
	if svc := a.svc; svc.cfg.InFlightMax > 0 || svc.cfg.InFlightBytes > 0 {
		svc.inFlight.requests.Add(-1)
		svc.inFlight.bytes.Add(-a.size)
	}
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
