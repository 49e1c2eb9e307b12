// Package namespace translates between the keys that a user with a namespace sees and the full keys that are stored.
//
//	client ─► Request, Bind ─► guard ─► service ─► Response, Error ─► client
//
// The guard and everything after it see only full keys. Each time the guard authorizes a call, it verifies that the
// user's namespace is the one that the call is bound to. So a call is translated and authorized at one auth revision,
// and a path that skips translation is rejected.
//
// Translation copies messages, because requests are retried, and events are shared among watchers.
package namespace

import (
	"bytes"
	"context"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var (
	// ErrChanged rejects a request whose user has another namespace than the request is bound to. It had no effect.
	ErrChanged = status.Error(codes.Unavailable, "pontoon: the user's namespace has changed: try again")
	// ErrWatchesEnded ends a stream with watchers. Its code keeps etcd's client from resuming them on unrelated keys.
	ErrWatchesEnded = status.Error(codes.Aborted, "pontoon: the user's namespace has changed: list the keys and watch again")
)

// Prefix is a namespace. The empty Prefix is that of a user without one, and translates nothing.
type Prefix []byte

// zero is the smallest key. As a range end, it means the end of all keys.
var zero = []byte{0}

func (p Prefix) join(key []byte) []byte {
	return append(append(make([]byte, 0, len(p)+len(key)), p...), key...)
}

// Key returns a full key. The empty key stays empty, so that it is rejected as in etcd.
func (p Prefix) Key(key []byte) []byte {
	if len(p) == 0 || len(key) == 0 {
		return key
	}
	return p.join(key)
}

func (p Prefix) rangeEnd(end []byte) []byte {
	if !bytes.Equal(end, zero) {
		return p.Key(end)
	}
	if next := keynames.EndOf(p); next != nil {
		return next
	}
	return end // the prefix consists of 0xff bytes, so no key follows the namespace
}

// Strip returns a full key as the user sees it, or nil if it is outside the namespace. The prefix itself is outside,
// because it would be the empty key.
func (p Prefix) Strip(full []byte) []byte {
	if key, ok := bytes.CutPrefix(full, p); ok && len(key) > 0 {
		return key
	}
	return nil
}

// binding is the context of a translated call.
type binding struct {
	context.Context
	prefix   Prefix
	original any
	tenant   atomic.Int64 // one more than the argument of the first Pin
}

type bindingKey struct{}

func (b *binding) Value(key any) any {
	if key == (bindingKey{}) {
		return b
	}
	return b.Context.Value(key)
}

// Bind returns the context for a call that p translates. original is the client's request, or nil for a stream.
func (p Prefix) Bind(ctx context.Context, original any) context.Context {
	if len(p) == 0 {
		return ctx
	}
	return &binding{Context: ctx, prefix: p, original: original}
}

// Of returns the namespace that a call is bound to.
func Of(ctx context.Context) Prefix {
	if b, ok := ctx.Value(bindingKey{}).(*binding); ok {
		return b.prefix
	}
	return nil
}

// Pin binds a call to the tenant that was created at a revision. It returns ErrChanged if the call is already bound to
// another. The prefix is not enough, because it and a client's certificate can outlive a tenant.
func Pin(ctx context.Context, created int64) error {
	if b, ok := ctx.Value(bindingKey{}).(*binding); ok && !b.tenant.CompareAndSwap(0, created+1) && b.tenant.Load() != created+1 {
		return ErrChanged
	}
	return nil
}

// Original returns the request of a unary call as the client sent it. That is req, unless the call was translated.
func Original(ctx context.Context, req any) any {
	if b, ok := ctx.Value(bindingKey{}).(*binding); ok && b.original != nil {
		return b.original
	}
	return req
}
