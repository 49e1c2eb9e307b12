package placement

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

var noPassword = &authpb.UserAddOptions{NoPassword: true}

// followUsers keeps a copy of users and roles for a node, as a whole node does.
func (n *testNode) followUsers() {
	var mu sync.Mutex
	var c *auth.Copy // guarded by mu
	n.client.OnAuth(func(version uint64) {
		go func() {
			mu.Lock()
			defer mu.Unlock()
			for {
				if d, err := n.client.AuthSince(n.client.ctx, c.Version(), c != nil); err == nil {
					c = c.With(d)
				}
				if c.Version() >= version {
					n.client.PromiseAuth(c.Fence())
					return
				}
				select {
				case <-n.client.ctx.Done():
					return
				case <-time.After(time.Millisecond):
				}
			}
		}()
	})
}

func (n *testNode) changeUsers(method string, request proto.Message) error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	b, err := proto.Marshal(request)
	if err != nil {
		return err
	}
	_, err = n.client.ChangeAuth(ctx, &pontoonpb.AuthCommand{
		Method: method, Request: b, Caller: &pontoonpb.AuthCaller{Internal: true}, TokenKey: make([]byte, 32),
	})
	return err
}

// permitted asks for a revision for something that was permitted by a version of users and roles.
func (n *testNode) permitted(version uint64) error {
	for {
		ch := make(chan exchange.Result, 1)
		n.client.Join(exchange.Join{
			Range: ids.RangeID(100 + n.id), Term: 1, Want: 1, Proven: n.client.Known(), Auth: version,
			Done: func(a exchange.Result) { ch <- a },
		})
		a := <-ch
		if a.Err == nil || errors.Is(a.Err, exchange.ErrAuthOld) {
			return a.Err
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// TestRevocationHoldsEverywhere: when a change that takes something away is answered, no node gets a revision
// any more for what an older version permitted. A dead node delays that by a moment only.
func TestRevocationHoldsEverywhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, ProofQuorum)
		ctx := context.Background()
		for _, n := range c.nodes {
			c.must(n.client.RegisterNode(
				ctx, NodeInfo{ID: n.id, DiskID: 7, Incarnation: 1, Features: catalog.Features()},
			))
		}
		c.must(c.nodes[1].changeUsers("UserAdd", &pb.AuthUserAddRequest{Name: "root", Options: noPassword}))
		c.must(
			c.nodes[1].changeUsers("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}),
		)
		if err := c.nodes[1].permitted(0); err != nil {
			t.Fatalf("auth is off: %v", err)
		}
		c.must(c.nodes[2].changeUsers("AuthEnable", &pb.AuthEnableRequest{}))
		check := func(alive []*testNode) {
			t.Helper()
			version, err := alive[0].client.ConfirmAuth(ctx)
			c.must(err)
			for _, n := range alive {
				if err := n.permitted(version - 1); !errors.Is(err, exchange.ErrAuthOld) {
					t.Errorf(
						"node %v gets a revision for what version %d permitted: %v", n.id, version-1, err,
					)
				}
				if err := n.permitted(version); err != nil {
					t.Errorf("node %v: %v", n.id, err)
				}
				if _, _, err := n.client.Confirm(ctx); err != nil {
					t.Errorf("node %v does not get the current revision: %v", n.id, err)
				}
			}
		}
		check(c.nodes)
		c.stop(2)
		c.must(c.nodes[0].changeUsers("UserAdd", &pb.AuthUserAddRequest{Name: "u", Options: noPassword}))
		begun := time.Now()
		c.must(c.nodes[1].changeUsers("UserDelete", &pb.AuthUserDeleteRequest{Name: "u"}))
		if took := time.Since(begun); took > 500*time.Millisecond {
			t.Errorf("a dead node delays a revocation by %v", took)
		}
		check(c.nodes[:2])
		// A refusal is etcd's error, wherever the placement group decided.
		if err := c.nodes[1].changeUsers(
			"UserDelete", &pb.AuthUserDeleteRequest{Name: "u"},
		); !errors.Is(err, rpctypes.ErrGRPCUserNotFound) {
			t.Errorf("deleting a user again: %v", err)
		}
		changes, err := c.nodes[1].client.AuthChanges(ctx)
		c.must(err)
		if n := len(changes); n != 5 || changes[n-1].Method != "UserDelete" {
			t.Errorf("the last changes: %v", changes)
		}
	})
}

// TestLargeCopyInParts: all users and roles may be larger than a message between nodes.
func TestLargeCopyInParts(t *testing.T) {
	longtest.Skip(t)
	if testing.Short() {
		t.Skip("replicates 12 MB of names, which is slow under the race detector")
	}
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2, ProofQuorum)
		ctx := context.Background()
		for _, n := range c.nodes {
			c.must(n.client.RegisterNode(
				ctx, NodeInfo{ID: n.id, DiskID: 7, Incarnation: 1, Features: catalog.Features()},
			))
		}
		long := strings.Repeat("x", 30000)
		const users, roles = 350, 50
		for i := range users {
			c.must(c.nodes[0].changeUsers(
				"UserAdd", &pb.AuthUserAddRequest{Name: fmt.Sprint(i, long), Options: noPassword},
			))
		}
		for i := range roles {
			c.must(c.nodes[0].changeUsers("RoleAdd", &pb.AuthRoleAddRequest{Name: fmt.Sprint(i, long)}))
		}
		d, err := c.nodes[1].client.AuthSince(ctx, 0, false)
		c.must(err)
		copied := (*auth.Copy)(nil).With(d)
		if len(copied.Users()) != users || len(copied.Roles()) != roles || proto.Size(d) < authBytesMax {
			t.Errorf("a copy has %d users and %d roles, in %d bytes", len(
				copied.Users(),
			), len(copied.Roles()), proto.Size(d))
		}
	})
}

func TestRetiredRecordsComeInParts(t *testing.T) {
	retired := make([]*pontoonpb.AuthRetired, 10)
	for i := range retired {
		retired[i] = &pontoonpb.AuthRetired{Prefix: []byte{byte(i)}, TenantName: strings.Repeat("x", authBytesMax/4)}
	}
	s := auth.NewState()
	if err := s.RestoreRetired(retired); err != nil {
		t.Fatal(err)
	}
	got, parts := 0, 0
	for from := uint64(0); parts == 0 || from != 0; parts++ {
		part := authSince(s, &pontoonpb.BookQuery{AuthFrom: from})
		got += len(part.Retired)
		from = part.Next
	}
	if got != len(retired) || parts < 2 {
		t.Errorf("got %d of %d records, in %d parts", got, len(retired), parts)
	}
}

// TestReservedPrefixExpires: a crash during the creation of a tenant must not keep loads out of its prefix forever.
func TestReservedPrefixExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, ProofQuorum)
		n := c.nodes[2]
		for _, n := range c.nodes {
			n.followUsers()
		}
		err := errors.Join(
			n.changeUsers("UserAdd", &pb.AuthUserAddRequest{Name: "root", Options: noPassword}),
			n.changeUsers("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}),
			n.changeUsers("AuthEnable", &pb.AuthEnableRequest{}),
			n.changeUsers("TenantReserve", &pontoonpb.TenantReservation{Id: 1, Prefix: []byte("/t/")}),
		)
		if err != nil {
			t.Fatal(err)
		}
		reserved := func() bool {
			all, err := n.client.AuthSince(t.Context(), 0, false)
			if err != nil {
				t.Fatal(err)
			}
			return len(all.State.Reservations) > 0
		}
		c.stop(0) // the first leader
		time.Sleep(reservedPrefixTTL / 2)
		if !reserved() {
			t.Error("the reservation has ended early")
		}
		time.Sleep(reservedPrefixTTL)
		if reserved() {
			t.Error("the reservation has not expired")
		}
	})
}
