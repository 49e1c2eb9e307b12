// Package guardtest keeps users and roles in memory, for tests of packages that need them.
package guardtest

import (
	"context"
	"encoding/base64"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// Cluster has the users and roles that all nodes share.
type Cluster struct {
	// Release selects the rules for tenants.
	Release auth.Release

	t  testing.TB
	mu sync.Mutex
	s  *auth.State // guarded by mu
}

// New returns a cluster without users. Auth is off.
func New(t testing.TB) *Cluster { return &Cluster{t: t, s: auth.NewState()} }

// Apply executes a method of etcd's Auth service, as the node itself.
func (c *Cluster) Apply(method string, req proto.Message) error {
	b, err := proto.Marshal(req)
	if err != nil {
		return err
	}
	_, err = c.apply(&pontoonpb.AuthCommand{
		Caller: &pontoonpb.AuthCaller{Internal: true}, Method: method, Request: b,
		TokenKey: auth.NewTokenKey(),
	})
	return err
}

func (c *Cluster) apply(cmd *pontoonpb.AuthCommand) ([]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r, _ := c.s.ApplyAs(c.Release, cmd)
	if r.Err != nil {
		return nil, r.Err
	}
	return proto.Marshal(r.Response)
}

// Must is Apply for a request that succeeds.
func (c *Cluster) Must(method string, req proto.Message) {
	c.t.Helper()
	if err := c.Apply(method, req); err != nil {
		c.t.Fatalf("%s %v: %v", method, req, err)
	}
}

// Grant gives a role, which may be new, a permission for [key, end).
func (c *Cluster) Grant(role string, kind authpb.Permission_Type, key, end string) {
	c.t.Helper()
	_ = c.Apply("RoleAdd", &pb.AuthRoleAddRequest{Name: role})
	perm := &authpb.Permission{PermType: kind, Key: []byte(key)}
	if end != "" {
		perm.RangeEnd = []byte(end)
	}
	c.Must("RoleGrantPermission", &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: perm})
}

// User adds a user with roles. The password is the name.
func (c *Cluster) User(name string, roles ...string) {
	c.t.Helper()
	hash, err := Passwords().Hash(c.t.Context(), name)
	if err != nil {
		c.t.Fatal(err)
	}
	c.Must("UserAdd", &pb.AuthUserAddRequest{
		Name: name, HashedPassword: base64.StdEncoding.EncodeToString(hash),
	})
	for _, role := range roles {
		c.Must("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: name, Role: role})
	}
}

// Enable adds user root and turns auth on.
func (c *Cluster) Enable() {
	c.t.Helper()
	c.User("root", "root")
	c.Must("AuthEnable", &pb.AuthEnableRequest{})
}

// Passwords returns Passwords that take little time.
func Passwords() *auth.Passwords { return auth.NewPasswords(4) }

// Tokens returns simple tokens.
func Tokens(t testing.TB) *auth.Tokens {
	tokens, err := auth.NewTokens("simple", 0, time.Now)
	if err != nil {
		t.Fatal(err)
	}
	return tokens
}

// Node is the store of one node. Its copy gets newer only when Await asks for that, or by Follow.
type Node struct {
	c    *Cluster
	copy atomic.Pointer[auth.Copy]
	// OnConfirm, if set, is called at each exchange. Its error is the exchange's.
	OnConfirm func(context.Context) error
	// Confirmed counts the exchanges.
	Confirmed atomic.Int64
}

// Node returns a store with an empty copy.
func (c *Cluster) Node() *Node { return &Node{c: c} }

// Follow brings the copy up to date.
func (n *Node) Follow() *auth.Copy {
	n.c.mu.Lock()
	defer n.c.mu.Unlock()
	old := n.copy.Load()
	next := old.With(n.c.s.Since(old.Version(), old != nil))
	n.copy.Store(next)
	return next
}

// Copy implements guard.Store.
func (n *Node) Copy() *auth.Copy { return n.copy.Load() }

// Heard implements guard.Store. It is as if the node had just made an exchange.
func (n *Node) Heard() uint64 {
	n.c.mu.Lock()
	defer n.c.mu.Unlock()
	return n.c.s.Version()
}

// Await implements guard.Store.
func (n *Node) Await(ctx context.Context, version uint64) (*auth.Copy, error) {
	if c := n.Follow(); c.Version() >= version {
		return c, nil
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

// Confirm implements guard.Store.
func (n *Node) Confirm(ctx context.Context) (uint64, error) {
	n.Confirmed.Add(1)
	if n.OnConfirm != nil {
		if err := n.OnConfirm(ctx); err != nil {
			return 0, err
		}
	}
	n.c.mu.Lock()
	defer n.c.mu.Unlock()
	return n.c.s.Version(), nil
}

// Change implements api.AuthStore.
func (n *Node) Change(_ context.Context, c *pontoonpb.AuthCommand) ([]byte, error) {
	response, err := n.c.apply(c)
	n.Follow()
	return response, err
}
