package api

import (
	"bytes"
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// translation is a unary request in its client's namespace, which may be empty.
type translation struct {
	prefix   namespace.Prefix
	original any // as the client sent it
	full     any // with full keys
}

func (svc *Services) translate(ctx context.Context, req any) translation {
	prefix := svc.guard.Namespace(ctx)
	return translation{prefix, req, prefix.Request(req)}
}

func (t *translation) bind(ctx context.Context) context.Context {
	return t.prefix.Bind(ctx, t.original)
}

// serveTranslated authorizes and serves a request, and returns the result for the client. If the client's namespace changes
// before the request takes effect, or this node learns only then of a change, it updates t and starts over.
func (svc *Services) serveTranslated(
	ctx context.Context, method string, rule *guard.Rule, t *translation, handle grpc.UnaryHandler,
) (resp any, err error) {
	for {
		if err = svc.checkTranslatable(ctx, method, t.prefix); err == nil {
			resp, err = svc.guard.Unary(t.bind(ctx), rule, t.full, handle)
		}
		if !errors.Is(err, namespace.ErrChanged) {
			break
		}
		old := t.prefix
		if *t = svc.translate(ctx, t.original); bytes.Equal(old, t.prefix) {
			break
		}
	}
	if len(t.prefix) > 0 && namespace.RuleOf(method) == namespace.Translated {
		return t.prefix.Result(resp, err)
	}
	return resp, err
}

// checkTranslatable denies a client with a namespace the methods that have no translation rule.
func (svc *Services) checkTranslatable(ctx context.Context, method string, prefix namespace.Prefix) error {
	if len(prefix) == 0 || namespace.RuleOf(method) != namespace.Denied {
		return nil
	}
	if _, err := svc.guard.Fresh(ctx); err != nil { // a stale copy of the users must not cause a denial
		return err
	}
	if len(svc.guard.Namespace(ctx)) == 0 {
		return namespace.ErrChanged
	}
	return rpctypes.ErrGRPCPermissionDenied
}

// streamTranslated serves a stream, which stays bound to one namespace.
func (svc *Services) streamTranslated(ss grpc.ServerStream, method string, prefix namespace.Prefix, handle func(grpc.ServerStream) error) error {
	if namespace.RuleOf(method) == namespace.Multiplexed {
		return handle(ss)
	}
	if err := svc.checkTranslatable(ss.Context(), method, prefix); err != nil {
		return err
	}
	switch err := handle(prefix.Stream(ss)); {
	case errors.Is(err, namespace.ErrChanged) && guard.FromRecipe(ss.Context()):
		return namespace.ErrWatchesEnded // a recipe keeps its namespace, so it would retry forever
	case namespace.RuleOf(method) == namespace.Translated:
		return prefix.Error(err)
	default:
		return err
	}
}

// checkTxn is eval.CheckTxn for a request that may have been translated. etcd does not look for duplicate keys in an
// open-ended delete, but translation has given it an end. So duplicates are judged by the original.
func checkTxn(ctx context.Context, r *pb.TxnRequest, l eval.Limits) error {
	err := eval.CheckTxn(r, l)
	if !errors.Is(err, rpctypes.ErrGRPCDuplicateKey) {
		return err
	}
	original := namespace.Original(ctx, r).(*pb.TxnRequest)
	l.MaxRequestBytes -= proto.Size(r) - proto.Size(original)
	return eval.CheckTxn(original, l)
}
