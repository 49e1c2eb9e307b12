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
	Tenant    *pontoonpb.AuthTenant // the record of the namespace, or nil
	// Root is set for the root role, for the node itself and its owner, and for every client while auth is off.
	Root bool
}

// CallerOf returns the client of a request that has passed Guard.Checked.
func CallerOf(ctx context.Context) Caller {
	p, ok := auth.PassOf(ctx).(*pass)
	if !ok {
		return Caller{Root: true}
	}
	c := p.client()
	return c.caller()
}

// Describe returns the name of a call's client, and whether it has the root or the operator role, or needs none. operator
// is set if it has only that role. If the call has a pass, that decides, because the node's copy of the users may have
// changed since. It does not block.
func (g *Guard) Describe(ctx context.Context) (user string, privileged, operator bool) {
	p, ok := auth.PassOf(ctx).(*pass)
	if !ok { // no role was checked
		return g.User(ctx), !g.cfg.Store.Copy().Enabled() || FromOwner(ctx), false
	}
	c := p.client()
	if !c.copy.Enabled() {
		return "", true, false
	}
	isRoot := c.copy.CheckRoot(c.Identity) == nil
	operator = !isRoot && c.copy.HasBuiltIn(c.Identity, auth.OperatorRole)
	return c.User, isRoot || operator, operator
}

// client returns the client as it was when the request was last permitted.
func (p *pass) client() client {
	p.mu.Lock()
	defer p.mu.Unlock()
	return client{Identity: p.by, copy: p.at}
}

func (c *client) caller() Caller {
	prefix := c.copy.User(c.User).GetNamespace()
	return Caller{User: c.User, Namespace: prefix, Tenant: c.copy.Tenant(prefix), Root: c.copy.CheckRoot(c.Identity) == nil}
}
