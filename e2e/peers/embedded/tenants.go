package embedded

import (
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// AddTenants enables auth, and adds users with namespaces, which may be empty. Their role covers all keys, so that only the
// namespace confines them. It returns the tokens of these users and of root.
func (c *Client) AddTenants(t testing.TB, namespaces map[string]string) (tokens map[string]string) {
	t.Helper()
	ctx := t.Context()
	do := func(req proto.Message) proto.Message {
		resp, err := c.Do(ctx, req)
		if err != nil {
			t.Fatalf("%T: %v", req, err)
		}
		return resp
	}
	logIn := func(user string) string {
		resp, err := pb.NewAuthClient(c).Authenticate(ctx, &pb.AuthenticateRequest{Name: user, Password: user})
		if err != nil {
			t.Fatal(err)
		}
		return resp.Token
	}
	all := &authpb.Permission{PermType: authpb.READWRITE, Key: []byte{0}, RangeEnd: []byte{0}}
	do(&pb.AuthRoleAddRequest{Name: "all"})
	do(&pb.AuthRoleGrantPermissionRequest{Name: "all", Perm: all})
	do(&pb.AuthUserAddRequest{Name: "root", Password: "root"})
	do(&pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
	do(&pb.AuthEnableRequest{})
	tokens = map[string]string{"root": logIn("root")}
	ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, tokens["root"])
	for user, prefix := range namespaces {
		do(&pb.AuthUserAddRequest{Name: user, Password: user})
		do(&pb.AuthUserGrantRoleRequest{User: user, Role: "all"})
		if prefix != "" {
			if _, err := pontoonpb.NewNamespacesClient(c).NamespaceSet(ctx, &pontoonpb.NamespaceSetRequest{User: user, Prefix: []byte(prefix)}); err != nil {
				t.Fatal(err)
			}
		}
		tokens[user] = logIn(user)
	}
	return tokens
}
