package guard

import (
	"context"
	"crypto/x509"
	"net"
	"net/netip"
	"strings"

	"github.com/pontoon-kv/pontoon/auth"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

// identify returns the client of a call. Without a token or certificate that is the zero Identity.
func (g *Guard) identify(ctx context.Context, c *auth.Copy) (auth.Identity, error) {
	if token, ok := tokenOf(ctx); ok {
		id, err := g.cfg.Tokens.Identify(c, token)
		if err != nil {
			if w, ok := ctx.Value(watcherKey{}).(*Watcher); ok {
				if id, ok := w.identity(c); ok {
					return id, c.Alive(id)
				}
			}
		}
		return id, err
	}
	p, _ := peer.FromContext(ctx)
	if p == nil {
		return auth.Identity{}, nil
	}
	switch info := p.AuthInfo.(type) {
	case recipeInfo:
		return recipeClient(ctx), nil
	case credentials.TLSInfo:
		if cert := verified(info); cert != nil && g.cfg.CertAuth {
			return auth.Identity{User: g.cfg.CertIdentity.UserOf(cert), Since: auth.Certified}, nil
		}
	}
	return auth.Identity{}, nil
}

// tokenOf returns the token that a client has sent.
func tokenOf(ctx context.Context) (token string, ok bool) {
	for _, name := range [...]string{rpctypes.TokenFieldNameGRPC, rpctypes.TokenFieldNameSwagger} {
		if v := metadata.ValueFromIncomingContext(ctx, name); len(v) > 0 {
			return strings.TrimPrefix(v[0], "Bearer "), true
		}
	}
	return "", false
}

// Identify returns the client of a call. If the node's copy of the users does not know the client's token, it
// asks for a newer copy.
func (g *Guard) Identify(ctx context.Context) (auth.Identity, error) {
	id, err := g.identify(ctx, g.cfg.Store.Copy())
	if err == nil {
		return id, nil
	}
	c, err := g.Fresh(ctx)
	if err != nil {
		return auth.Identity{}, err
	}
	return g.identify(ctx, c)
}

// User returns the name of a call's client, as far as this node's copy of the users knows it. It does not
// block.
func (g *Guard) User(ctx context.Context) string {
	user, _ := g.CheckUser(ctx)
	return user
}

// CheckUser is User, but also returns why the client's token is not valid. A revoked one still has its user's name.
func (g *Guard) CheckUser(ctx context.Context) (string, error) {
	c := g.cfg.Store.Copy()
	if !c.Enabled() {
		return "", nil
	}
	id, err := g.identify(ctx, c)
	if id.Since == auth.Certified && c.Alive(id) != nil {
		return "", nil // a deleted tenant's clients must not use up the quotas of its successor
	}
	return id.User, err
}

// Certificate returns the verified certificate of a call's client, or nil.
func Certificate(ctx context.Context) *x509.Certificate {
	if p, ok := peer.FromContext(ctx); ok {
		if info, ok := p.AuthInfo.(credentials.TLSInfo); ok {
			return verified(info)
		}
	}
	return nil
}

func verified(info credentials.TLSInfo) *x509.Certificate {
	for _, chain := range info.State.VerifiedChains {
		if len(chain) > 0 {
			return chain[0]
		}
	}
	return nil
}

// Address returns the address of a call's client. For a call in JSON that is what the node itself has seen,
// not what the client says of it.
func Address(ctx context.Context) string {
	p, ok := peer.FromContext(ctx)
	if !ok || p.Addr == nil {
		return ""
	}
	if FromOwner(ctx) {
		return "owner"
	}
	if a, ok := p.Addr.(*net.TCPAddr); ok { // with one allocation; String makes three
		at := a.AddrPort()
		return netip.AddrPortFrom(at.Addr().Unmap(), at.Port()).String()
	}
	if p.Addr.Network() != InMemory {
		return p.Addr.String()
	}
	v := metadata.ValueFromIncomingContext(ctx, "x-forwarded-for")
	if len(v) == 0 {
		return ""
	}
	// The gateway adds the address at the end.
	all := v[len(v)-1]
	return strings.TrimSpace(all[strings.LastIndexByte(all, ',')+1:])
}

// IsNode reports whether the node itself makes a request.
func IsNode(ctx context.Context) bool {
	p := auth.PassOf(ctx)
	return p != nil && p.Version() == auth.Internal
}
