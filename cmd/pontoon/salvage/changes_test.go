package salvage

import (
	"bytes"
	"context"
	"net"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
)

// client makes changes through the first node of a cluster. Each side of a fork has its own users, leases and keys.
type client struct {
	t        *testing.T
	node     *node.Node
	listener *bufconn.Listener
	name     string // of the side, its user and its role
	lease    int64  // has the side's leased key
	prefix   string // selects the range that the side writes
}

// listen gives the first node a client listener, because only that serves tenants and namespaces.
func (c *client) listen(cfg *node.Config) {
	cfg.BcryptCost = uint(bcrypt.MinCost)
	if cfg.Name == "n1" {
		c.listener = bufconn.Listen(1 << 16)
		cfg.Headless = false
		cfg.ClientListeners = []net.Listener{c.listener}
	}
}

func (c *client) ctx() context.Context { return auth.AsNode(c.t.Context()) }

func (c *client) must(_ any, err error) {
	c.t.Helper()
	must(c.t, err)
}

// asRoot calls fn with a connection on which root has logged in.
func (c *client) asRoot(fn func(context.Context, *grpc.ClientConn)) {
	dial := func(ctx context.Context, _ string) (net.Conn, error) { return c.listener.DialContext(ctx) }
	conn, err := grpc.NewClient("passthrough:///n1", grpc.WithContextDialer(dial), grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(c.t, err)
	defer conn.Close()
	c.must(c.node.Auth().AuthEnable(c.ctx(), &pb.AuthEnableRequest{}))
	login, err := pb.NewAuthClient(conn).Authenticate(c.t.Context(), &pb.AuthenticateRequest{Name: "root", Password: "secret"})
	must(c.t, err)
	fn(metadata.AppendToOutgoingContext(c.t.Context(), rpctypes.TokenFieldNameGRPC, login.Token), conn)
}

// prepare creates what the side's changes need.
func (c *client) prepare() {
	users := c.node.Auth()
	for _, name := range []string{c.name, c.name + "-leaving", c.name + "-confined"} {
		c.must(users.UserAdd(c.ctx(), &pb.AuthUserAddRequest{Name: name, Password: "old"}))
	}
	c.must(users.RoleAdd(c.ctx(), &pb.AuthRoleAddRequest{Name: c.name}))
	c.must(c.node.Lease().LeaseGrant(c.ctx(), &pb.LeaseGrantRequest{ID: c.lease, TTL: 3600}))
	c.put("leased", c.lease)
	for _, key := range []string{"single", "doomed", "many/1", "many/2"} {
		c.put(key, 0)
	}
	c.must(c.node.KV().Put(c.ctx(), &pb.PutRequest{Key: []byte("k5/" + c.name)}))
	c.must(c.node.KV().Put(c.ctx(), &pb.PutRequest{Key: []byte("k6/" + c.name)}))
}

func (c *client) key(suffix string) string { return c.prefix + "/" + c.name + "/" + suffix }

func (c *client) put(suffix string, lease int64) {
	c.must(c.node.KV().Put(c.ctx(), &pb.PutRequest{Key: []byte(c.key(suffix)), Lease: lease}))
}

func (c *client) delete(key, end string) {
	c.must(c.node.KV().DeleteRange(c.ctx(), &pb.DeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(end)}))
}

// record returns the value of the user or role with a name, or nil.
func record(records []etcdfile.Record, name string) []byte {
	for _, r := range records {
		if string(r.Key) == name {
			return r.Value
		}
	}
	return nil
}

// change is a request of a client, and a test for its effect in a file.
type change struct {
	make  func(*client)
	saved func(*client, salvaged) bool
	// unversioned changes have no revision, so not even a rewind may drop them.
	unversioned bool
	// crossesRanges is set if the change takes several log entries, so that only a recorded claim proves it complete.
	crossesRanges bool
}

var changes = map[string]change{
	"put": {
		make:  func(c *client) { c.put("new", 0) },
		saved: func(c *client, s salvaged) bool { return s.keys[c.key("new")] > 0 },
	},
	"many puts": { // the longer log
		make: func(c *client) {
			for range 30 {
				c.put("often", 0)
			}
		},
		saved: func(c *client, s salvaged) bool { return s.keys[c.key("often")] > 0 },
	},
	"transaction": {
		make:  func(c *client) { new(oracle).write(c.t, c.node, "k0/"+c.name, "k9/"+c.name) },
		saved: func(c *client, s salvaged) bool { return s.keys["k0/"+c.name] > 0 && s.keys["k9/"+c.name] > 0 },

		crossesRanges: true,
	},
	"delete": {
		make:  func(c *client) { c.delete(c.key("single"), "") },
		saved: func(c *client, s salvaged) bool { return s.keys[c.key("single")] == 0 },
	},
	"delete prefix": {
		make:  func(c *client) { c.delete(c.key("many/"), c.key("many0")) },
		saved: func(c *client, s salvaged) bool { return s.keys[c.key("many/1")] == 0 },
	},
	"delete across ranges": {
		make:  func(c *client) { c.delete("k5/", "k60") },
		saved: func(c *client, s salvaged) bool { return s.keys["k5/"+c.name]+s.keys["k6/"+c.name] == 0 },

		crossesRanges: true,
	},
	"delete and compact": {
		make: func(c *client) {
			c.put("compacted", 0)
			c.delete(c.key("doomed"), "")
			resp, err := c.node.KV().DeleteRange(c.ctx(), &pb.DeleteRangeRequest{Key: []byte(c.key("compacted"))})
			must(c.t, err)
			c.must(c.node.KV().Compact(c.ctx(), &pb.CompactionRequest{Revision: resp.Header.Revision, Physical: true}))
		},
		saved: func(c *client, s salvaged) bool { return s.keys[c.key("doomed")] == 0 },
	},
	"grant lease": {
		make: func(c *client) {
			c.must(c.node.Lease().LeaseGrant(c.ctx(), &pb.LeaseGrantRequest{ID: 100 + c.lease, TTL: 3600}))
		},
		saved: func(c *client, s salvaged) bool {
			return slices.ContainsFunc(s.content.Leases, func(l etcdfile.Lease) bool { return l.ID == 100+c.lease })
		},
		unversioned: true,
	},
	"revoke lease": {
		make:  func(c *client) { c.must(c.node.Lease().LeaseRevoke(c.ctx(), &pb.LeaseRevokeRequest{ID: c.lease})) },
		saved: func(c *client, s salvaged) bool { return s.keys[c.key("leased")] == 0 },
	},
	"add user": {
		make: func(c *client) {
			c.must(c.node.Auth().UserAdd(c.ctx(), &pb.AuthUserAddRequest{Name: c.name + "-new", Password: "new"}))
		},
		saved:       func(c *client, s salvaged) bool { return record(s.content.Auth.Users, c.name+"-new") != nil },
		unversioned: true,
	},
	"delete user": {
		make: func(c *client) {
			c.must(c.node.Auth().UserDelete(c.ctx(), &pb.AuthUserDeleteRequest{Name: c.name + "-leaving"}))
		},
		saved:       func(c *client, s salvaged) bool { return record(s.content.Auth.Users, c.name+"-leaving") == nil },
		unversioned: true,
	},
	"change password": {
		make: func(c *client) {
			c.must(c.node.Auth().UserChangePassword(c.ctx(), &pb.AuthUserChangePasswordRequest{Name: c.name, Password: "new"}))
		},
		saved: func(c *client, s salvaged) bool {
			var user authpb.User
			must(c.t, proto.Unmarshal(record(s.content.Auth.Users, c.name), &user))
			return bcrypt.CompareHashAndPassword(user.Password, []byte("new")) == nil
		},
		unversioned: true,
	},
	"grant permission": {
		make: func(c *client) {
			permission := &authpb.Permission{Key: []byte("permitted")}
			c.must(c.node.Auth().RoleGrantPermission(c.ctx(), &pb.AuthRoleGrantPermissionRequest{Name: c.name, Perm: permission}))
		},
		saved: func(c *client, s salvaged) bool {
			return bytes.Contains(record(s.content.Auth.Roles, c.name), []byte("permitted"))
		},
		unversioned: true,
	},
	"enable auth": {
		make:        func(c *client) { c.must(c.node.Auth().AuthEnable(c.ctx(), &pb.AuthEnableRequest{})) },
		saved:       func(_ *client, s salvaged) bool { return s.content.Auth.Enabled },
		unversioned: true,
	},
	"create tenant": {
		make: func(c *client) {
			c.asRoot(func(ctx context.Context, conn *grpc.ClientConn) {
				c.must(pontoonpb.NewTenantsClient(conn).TenantCreate(ctx, &pontoonpb.TenantCreateRequest{Name: c.name + "-tenant"}))
			})
		},
		saved: func(c *client, s salvaged) bool { return hasTenant(s, "/"+c.name+"-tenant/") },
	},
	"set namespace": {
		make: func(c *client) {
			c.asRoot(func(ctx context.Context, conn *grpc.ClientConn) {
				request := &pontoonpb.NamespaceSetRequest{User: c.name + "-confined", Prefix: []byte("/" + c.name + "/")}
				c.must(pontoonpb.NewNamespacesClient(conn).NamespaceSet(ctx, request))
			})
		},
		saved: func(c *client, s salvaged) bool { return hasTenant(s, "/"+c.name+"/") },
	},
}

func hasTenant(s salvaged, prefix string) bool {
	return slices.ContainsFunc(s.content.Auth.Tenants, func(t *pontoonpb.AuthTenant) bool { return string(t.Prefix) == prefix })
}
