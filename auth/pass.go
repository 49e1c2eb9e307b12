package auth

import (
	"context"
	"math"
)

// Pass is the permission of one request. It travels in the request's context, so that a request that was
// never checked has none.
type Pass interface {
	// Version is the version of users and roles by which the request was permitted last.
	Version() uint64
	// Renew waits until this node has at least the given version, and checks the request again. An error is
	// etcd's, and refuses the request.
	Renew(ctx context.Context, version uint64) error
}

var _ Pass = node{}

// RefusedError says that a step of a request had no effect, because the request is not permitted any more.
// Refusal is etcd's error.
type RefusedError struct{ Refusal error }

func (e *RefusedError) Error() string { return e.Refusal.Error() }

// Unwrap returns etcd's error.
func (e *RefusedError) Unwrap() error { return e.Refusal }

type passKey struct{}

// WithPass returns a context for a request that was permitted.
func WithPass(ctx context.Context, p Pass) context.Context {
	return context.WithValue(ctx, passKey{}, p)
}

// PassOf returns the permission of a request, or nil: then the request counts as one that was permitted
// before the first change of users and roles.
func PassOf(ctx context.Context) Pass {
	p, _ := ctx.Value(passKey{}).(Pass)
	return p
}

// Internal is the greatest version. It stands for what needs no permission: steps that end something that was
// decided before, expiries, and requests of the node itself.
const Internal uint64 = math.MaxUint64

// AsNode returns a context for requests that the node makes for itself, not for a client.
func AsNode(ctx context.Context) context.Context { return WithPass(ctx, node{}) }

type node struct{}

func (node) Version() uint64                     { return Internal }
func (node) Renew(context.Context, uint64) error { return nil }
