package guard

import (
	"context"
	"encoding/binary"
	"net"

	"github.com/pontoon-kv/pontoon/api/sniff"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

// Credentials returns the credentials of a gRPC server whose connections are decrypted already. They tell the
// server which certificate a client has shown.
func Credentials() credentials.TransportCredentials { return decrypted{insecure.NewCredentials()} }

type decrypted struct {
	credentials.TransportCredentials
}

// ServerHandshake implements credentials.TransportCredentials.
func (d decrypted) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	below := c
	if m, ok := c.(*sniff.Conn); ok {
		below = m.Conn
	}
	switch below := below.(type) {
	case *tlsserve.Conn:
		return c, TLSInfo(below), nil
	case recipeConn:
		return c, recipeInfo{}, nil
	case ownerConn:
		return c, ownerInfo{}, nil
	}
	return d.TransportCredentials.ServerHandshake(c)
}

// Clone implements credentials.TransportCredentials.
func (d decrypted) Clone() credentials.TransportCredentials { return d }

// TLSInfo returns what gRPC has to know about a connection with TLS.
func TLSInfo(c *tlsserve.Conn) credentials.TLSInfo {
	return credentials.TLSInfo{
		State:         c.ConnectionState(),
		SecurityLevel: credentials.PrivacyAndIntegrity,
	}
}

// The recipes, which implement etcd's Lock and Election services, call this node like a client, over a connection in
// memory. On this connection alone the caller can say which client it is: its metadata has the identity. Other
// connections must not be able to, whatever metadata they send. So it is the connection that counts, and not the name
// of the metadata key.

const (
	recipeKey = "pontoon-client-bin"
	// recipeNamespaceKey has the namespace in which a recipe began, if any. All of its calls must use that one: a campaign that
	// continued in another would see no rivals.
	recipeNamespaceKey = "pontoon-namespace-bin"
)

// recipeConn is the server's end of that connection.
type recipeConn struct{ net.Conn }

// recipeInfo marks the calls that come over it.
type recipeInfo struct{ credentials.CommonAuthInfo }

// AuthType implements credentials.AuthInfo.
func (recipeInfo) AuthType() string { return "recipe" }

// RecipeConn marks the server's end of the connection for recipes.
func RecipeConn(c net.Conn) net.Conn { return recipeConn{c} }

// FromRecipe reports whether a recipe makes a call, and not a client itself.
func FromRecipe(ctx context.Context) bool {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return false
	}
	_, ok = p.AuthInfo.(recipeInfo)
	return ok
}

// RecipeMetadata returns the metadata for calls that a recipe makes for the client of ctx. It is empty if the
// client has no identity. A wrong token is passed on. So the first of these calls refuses it, and does that
// after it has checked its request, as in etcd.
func (g *Guard) RecipeMetadata(ctx context.Context) metadata.MD {
	md := g.recipeIdentity(ctx)
	if prefix := namespace.Of(ctx); len(prefix) > 0 {
		return metadata.Join(md, metadata.Pairs(recipeNamespaceKey, string(prefix)))
	}
	return md
}

func (g *Guard) recipeIdentity(ctx context.Context) metadata.MD {
	id, err := g.Identify(ctx)
	if err != nil {
		token, _ := tokenOf(ctx)
		return metadata.Pairs(rpctypes.TokenFieldNameGRPC, token)
	}
	if id == (auth.Identity{}) {
		return nil
	}
	value := binary.BigEndian.AppendUint64(nil, id.Since)
	return metadata.Pairs(recipeKey, string(value)+id.User)
}

// recipeClient returns the client for which a recipe makes a call.
func recipeClient(ctx context.Context) auth.Identity {
	v := metadata.ValueFromIncomingContext(ctx, recipeKey)
	if len(v) != 1 || len(v[0]) < 8 {
		return auth.Identity{}
	}
	return auth.Identity{User: v[0][8:], Since: binary.BigEndian.Uint64([]byte(v[0][:8]))}
}

// InMemory is the network of the node's connections to itself.
const InMemory = "pipe"
