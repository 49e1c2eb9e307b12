package guard

import (
	"bytes"
	"context"
	"strings"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"google.golang.org/grpc/metadata"
)

// Namespace returns the namespace of a call's client, by this node's copy of the users. It does not block. If the copy
// turns out to be stale, the call is rejected with namespace.ErrChanged.
func (g *Guard) Namespace(ctx context.Context) namespace.Prefix {
	c := g.cfg.Store.Copy()
	switch {
	case c.Fence() == 0: // auth has never been on
		return nil
	case FromRecipe(ctx):
		return namespace.Prefix(strings.Join(metadata.ValueFromIncomingContext(ctx, recipeNamespaceKey), ""))
	case !c.HasNamespaces() || FromOwner(ctx):
		return nil
	}
	id, _ := g.identify(ctx, c) // a bad token is rejected when the call is authorized
	return c.User(id.User).GetNamespace()
}

// identifyBound is identify for authorization: it also checks the namespace of the call.
func (g *Guard) identifyBound(ctx context.Context, c *auth.Copy) (auth.Identity, error) {
	id, refusal := g.identify(ctx, c)
	if refusal == nil || id.User != "" {
		if err := checkBound(ctx, c, id); err != nil {
			return id, err
		}
	}
	return id, refusal
}

// checkBound returns an error unless a call is bound to the namespace and the tenant that its client has in c.
func checkBound(ctx context.Context, c *auth.Copy, id auth.Identity) error {
	if !bytes.Equal(namespace.Of(ctx), c.User(id.User).GetNamespace()) {
		return namespace.ErrChanged
	}
	if t := c.Tenant(c.User(id.User).GetNamespace()); t != nil {
		return namespace.Pin(ctx, t.Created)
	}
	return nil
}
