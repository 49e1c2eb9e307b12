package guard

import (
	"context"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Caller is the client of a request, at the version of users and roles that permitted the request.
type Caller struct {
	User      string
	Namespace []byte                // empty: none; must not be modified
	Tenant    *pontoonpb.AuthTenant // the record of the namespace; nil until the upgrade from 0.5.0 is finished
	// Root is set for the root role, for the node itself and its owner, and for every client while auth is off.
	Root bool
}

// CallerOf returns the client of a request that has passed Guard.Checked.
func CallerOf(ctx context.Context) Caller {
	p, ok := auth.PassOf(ctx).(*pass)
	if !ok {
		return Caller{Root: true}
	}
	p.mu.Lock()
	c := client{Identity: p.by, copy: p.at}
	p.mu.Unlock()
	return c.caller()
}

func (c *client) caller() Caller {
	prefix := c.copy.User(c.User).GetNamespace()
	return Caller{User: c.User, Namespace: prefix, Tenant: c.copy.Tenant(prefix), Root: c.copy.CheckRoot(c.Identity) == nil}
}
