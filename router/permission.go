package router

import (
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Users and roles may change while a request is under way. So ranges get the version by which it was
// permitted. If that does not count any more, they answer with an AuthOldError, and the request is checked
// again here.

// permittedBy returns the version of users and roles by which a request was permitted.
func permittedBy(ctx context.Context) uint64 {
	if p := auth.PassOf(ctx); p != nil {
		return p.Version()
	}
	return 0
}

// checkAgain has a request checked again if err demands that. It returns the refusal, or nil: then the
// request may be sent again.
func checkAgain(ctx context.Context, err error) (refusal error) {
	old, ok := errors.AsType[*ids.AuthOldError](err)
	if !ok {
		return nil
	}
	p := auth.PassOf(ctx)
	if p == nil {
		return rpctypes.ErrGRPCUserEmpty // nothing is known about this client
	}
	return p.Renew(ctx, old.Version)
}

// permittedAt returns an AuthOldError if a read was permitted by a version that did not count any more when
// the claims were made.
func permittedAt(ctx context.Context, claims ...rangegroup.Claim) error {
	fence := uint64(0)
	for i := range claims {
		fence = max(fence, claims[i].Fence)
	}
	if fence == 0 || permittedBy(ctx) >= fence {
		return nil
	}
	return &ids.AuthOldError{Version: fence}
}
