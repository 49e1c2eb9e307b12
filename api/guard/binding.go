package guard

import (
	"context"
	"slices"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
)

// conditionOf returns the tenants that a request is bound to, or nil. A call in a namespace is already bound to its own.
func conditionOf(ctx context.Context, req any) *binding.Condition {
	if c := binding.Of(ctx, req); c != nil && len(namespace.Of(ctx)) == 0 {
		return c
	}
	return nil
}

// checkCondition is part of a request's permission. The end of a tenant and the reservation of a prefix move the auth
// fence, so a delayed request is checked again.
func checkCondition(condition *binding.Condition, c *auth.Copy) error {
	if condition == nil {
		return nil
	}
	if err := condition.Check(c.TenantOfKey); err != nil {
		return err
	}
	if slices.ContainsFunc(condition.Keys(), c.Reserved) {
		return binding.ErrReserved
	}
	return nil
}

// ownerPass permits a request of the node's owner, who needs no user, while its condition holds.
type ownerPass struct {
	g         *Guard
	condition *binding.Condition
	version   atomic.Uint64
}

// Version implements auth.Pass.
func (p *ownerPass) Version() uint64 { return p.version.Load() }

// Renew implements auth.Pass.
func (p *ownerPass) Renew(ctx context.Context, version uint64) error {
	c, err := p.g.await(ctx, version)
	if err == nil {
		err = checkCondition(p.condition, c)
	}
	if err == nil {
		p.version.Store(c.Version())
	}
	return err
}
