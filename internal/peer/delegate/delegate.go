// Package delegate carries a client's permission to a coordinator that cannot check it again, because it does
// not have the client's credentials.
package delegate

import (
	"context"
	"sync/atomic"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ErrStale rejects a step that was permitted by outdated users and roles. It never reaches a client: the node
// that has the credentials checks the request again.
var ErrStale = status.Error(codes.PermissionDenied, "pontoon: users or roles changed during the request")

// Pass is an auth.Pass that cannot be renewed.
type Pass struct {
	version uint64
	needed  atomic.Uint64
}

// NewPass returns the pass of a request that was permitted by the given version of users and roles.
func NewPass(version uint64) *Pass { return &Pass{version: version} }

// Version implements auth.Pass.
func (p *Pass) Version() uint64 { return p.version }

// Renew implements auth.Pass. It always returns ErrStale.
func (p *Pass) Renew(_ context.Context, version uint64) error {
	p.needed.Store(version)
	return ErrStale
}

// Needed returns the version that a range has demanded, or 0 if none has.
func (p *Pass) Needed() uint64 { return p.needed.Load() }
