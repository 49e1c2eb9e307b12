package kvdiff

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
)

// flow is what clients of etcd do with auth: in the words of etcd's own tests, a scenario.
type flow struct {
	*testing.T
	ctx       context.Context
	addresses []string // of all nodes; each client connects to the next one
	turn      int
	root      *clientv3.Client
	alice     *clientv3.Client // may read and write "foo", by role r
	stranger  *clientv3.Client // has no identity
}

// flows are played one after the other on the same servers.
var flows = []struct {
	name string
	play func(*flow)
}{
	{"auth is turned off", (*flow).turnOff},
	{"passwords", (*flow).passwords},
	{"a role changes", (*flow).roleChanges},
	{"a user has two roles", (*flow).twoRoles},
	{"a user is deleted", (*flow).userIsDeleted},
	{"transactions", (*flow).transactions},
	{"prefixes and open ends", (*flow).spans},
	{"what only root may do", (*flow).onlyRoot},
	{"what cannot be changed", (*flow).invalid},
	{"leases with keys of others", (*flow).leases},
	{"watches", (*flow).watches},
	{"watches while users change", (*flow).watchesGoOn},
	{"elections", (*flow).elections},
	{"changes at the same time", (*flow).atOnce},
}

// TestAuthFlows goes through scenarios on an etcd, which proves that they are right, and on three nodes.
func TestAuthFlows(t *testing.T) {
	t.Parallel()
	t.Run("etcd", func(t *testing.T) {
		playAll(t, embedded.StartAny(t))
	})
	t.Run("Pontoon", func(t *testing.T) {
		playAll(t, addressesOf(startNodes(t, clusterOptions{
			nodes: 3, splits: [][]byte{[]byte("foo"), []byte("k2"), []byte("p/")}, maxTxnOps: 128, listen: true,
		}))...)
	})
}

func addressesOf(nodes []*node.Node) (out []string) {
	for _, n := range nodes {
		out = append(out, n.ClientAddr())
	}
	return out
}

func playAll(t *testing.T, addresses ...string) {
	for _, s := range flows {
		t.Run(s.name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			f := &flow{T: t, ctx: ctx, addresses: addresses}
			f.begin()
			defer f.end()
			s.play(f)
		})
	}
}

// begin makes the users, and turns auth on.
func (f *flow) begin() {
	f.Helper()
	f.stranger = f.as("")
	f.must(f.stranger.RoleAdd(f.ctx, "root"))
	f.must(f.stranger.RoleAdd(f.ctx, "r"))
	f.grant(f.stranger, "r", "foo", "")
	for name, role := range map[string]string{"root": "root", "alice": "r"} {
		f.must(f.stranger.UserAdd(f.ctx, name, name))
		f.must(f.stranger.UserGrantRole(f.ctx, name, role))
	}
	f.must(f.stranger.AuthEnable(f.ctx))
	f.root, f.alice = f.as("root"), f.as("alice")
}

// end leaves nothing for the next scenario.
func (f *flow) end() {
	f.Helper()
	f.must(f.root.AuthDisable(f.ctx))
	users, err := f.stranger.UserList(f.ctx)
	f.must(users, err)
	for _, name := range users.Users {
		f.must(f.stranger.UserDelete(f.ctx, name))
	}
	roles, err := f.stranger.RoleList(f.ctx)
	f.must(roles, err)
	for _, name := range roles.Roles {
		f.must(f.stranger.RoleDelete(f.ctx, name))
	}
	leases, err := f.stranger.Leases(f.ctx)
	f.must(leases, err)
	for _, l := range leases.Leases {
		f.must(f.stranger.Revoke(f.ctx, l.ID))
	}
	f.must(f.stranger.Delete(f.ctx, "", clientv3.WithFromKey()))
}

// as returns a client that logs in at the next node. The password of a user is its name.
func (f *flow) as(user string) *clientv3.Client {
	f.Helper()
	f.turn++
	return mustLogIn(f.T, f.addresses[f.turn%len(f.addresses)], user, user)
}

func (f *flow) must(_ any, err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// says checks the text of an error.
func (f *flow) says(want error) func(any, error) {
	f.Helper()
	return func(_ any, err error) {
		f.Helper()
		if err == nil || !strings.Contains(err.Error(), want.Error()) {
			f.Fatalf("%v, not %v", err, want)
		}
	}
}

func (f *flow) grant(by *clientv3.Client, role, key, end string) {
	f.Helper()
	f.must(by.RoleGrantPermission(f.ctx, role, key, end, clientv3.PermissionType(clientv3.PermReadWrite)))
}

func (f *flow) turnOff() {
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Put(f.ctx, "hoo", "1"))
	f.says(rpctypes.ErrUserEmpty)(f.stranger.Get(f.ctx, "foo"))
	status, err := f.root.AuthStatus(f.ctx)
	if err != nil || !status.Enabled {
		f.Fatal(status, err)
	}
	f.must(f.root.AuthDisable(f.ctx))
	f.must(f.alice.Put(f.ctx, "hoo", "1"))
	f.must(f.stranger.Get(f.ctx, "foo"))
	f.must(f.as("somebody").Get(f.ctx, "foo")) // a name and a password do no harm
	f.must(f.root.AuthEnable(f.ctx))
	f.must(f.alice.Put(f.ctx, "foo", "2")) // logs in anew by itself
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Put(f.ctx, "hoo", "2"))
}

func (f *flow) passwords() {
	for _, tc := range [][2]string{{"alice", "wrong"}, {"nobody", "alice"}, {"alice", ""}} {
		c, err := logIn(f.T, f.addresses[0], tc[0], tc[1])
		if tc[1] == "" { // such a client does not log in
			_, err = c.Authenticate(f.ctx, tc[0], "")
		}
		f.says(rpctypes.ErrAuthFailed)(nil, err)
	}
	f.must(f.root.UserChangePassword(f.ctx, "alice", "new"))
	f.says(rpctypes.ErrAuthFailed)(f.alice.Put(f.ctx, "foo", "1"))
	f.says(rpctypes.ErrAuthFailed)(f.root.Authenticate(f.ctx, "alice", "alice"))
	f.must(f.root.UserChangePassword(f.ctx, "alice", "alice"))
	f.must(f.alice.Put(f.ctx, "foo", "1"))
	f.says(rpctypes.ErrPermissionDenied)(f.alice.UserChangePassword(f.ctx, "alice", "mine"))
}

func (f *flow) roleChanges() {
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Put(f.ctx, "hoo", "1"))
	f.grant(f.root, "r", "hoo", "")
	f.must(f.alice.Put(f.ctx, "hoo", "1"))
	f.must(f.root.RoleRevokePermission(f.ctx, "r", "hoo", ""))
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Put(f.ctx, "hoo", "1"))
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Get(f.ctx, "hoo"))
	f.must(f.alice.Get(f.ctx, "foo"))
	f.must(f.root.RoleGrantPermission(f.ctx, "r", "foo", "", clientv3.PermissionType(clientv3.PermRead)))
	f.must(f.alice.Get(f.ctx, "foo"))
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Put(f.ctx, "foo", "1"))
}

func (f *flow) twoRoles() {
	f.must(f.root.RoleAdd(f.ctx, "s"))
	f.grant(f.root, "s", "hoo", "")
	f.must(f.root.UserGrantRole(f.ctx, "alice", "s"))
	f.must(f.alice.Put(f.ctx, "hoo", "1"))
	f.must(f.root.UserRevokeRole(f.ctx, "alice", "r"))
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Put(f.ctx, "foo", "1"))
	f.must(f.alice.Put(f.ctx, "hoo", "1"))
	f.must(f.root.RoleDelete(f.ctx, "s"))
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Put(f.ctx, "hoo", "1"))
	user, err := f.alice.UserGet(f.ctx, "alice")
	if err != nil || len(user.Roles) != 0 {
		f.Fatal(user, err)
	}
}

func (f *flow) userIsDeleted() {
	f.must(f.alice.Put(f.ctx, "foo", "1"))
	f.must(f.root.UserDelete(f.ctx, "alice"))
	f.says(rpctypes.ErrAuthFailed)(f.alice.Put(f.ctx, "foo", "2"))
	f.must(f.root.UserAdd(f.ctx, "alice", "alice"))
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Put(f.ctx, "foo", "2"))
	f.must(f.root.UserGrantRole(f.ctx, "alice", "r"))
	f.must(f.alice.Put(f.ctx, "foo", "2"))
}

func (f *flow) transactions() {
	f.must(f.root.Put(f.ctx, "bar", "1"))
	lease, err := f.root.Grant(f.ctx, 100)
	f.must(lease, err)
	f.must(f.root.Put(f.ctx, "bar/leased", "1", clientv3.WithLease(lease.ID)))
	f.must(f.root.RoleGrantPermission(f.ctx, "r", "k1", "k3", clientv3.PermissionType(clientv3.PermWrite)))
	always, never := clientv3.Compare(clientv3.Version("foo"), ">", -1), clientv3.Compare(clientv3.Version("foo"), "<", 0)
	inside := func(op clientv3.Op) clientv3.Op {
		return clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpTxn([]clientv3.Cmp{never}, []clientv3.Op{op}, nil)}, nil)
	}
	f.must(f.alice.Txn(f.ctx).If(always).Then(clientv3.OpPut("foo", "1")).Else(inside(clientv3.OpPut("k2", "1"))).Commit())
	for _, op := range []clientv3.Op{
		clientv3.OpGet("bar"),
		clientv3.OpDelete("bar"),
		clientv3.OpPut("k2", "1", clientv3.WithPrevKV()),
		clientv3.OpDelete("k2", clientv3.WithPrevKV()),
		clientv3.OpPut("foo", "1", clientv3.WithLease(lease.ID)),
		clientv3.OpGet("foo", clientv3.WithFromKey()),
	} {
		f.says(rpctypes.ErrPermissionDenied)(f.alice.Txn(f.ctx).Then(op).Commit())
		f.says(rpctypes.ErrPermissionDenied)(f.alice.Txn(f.ctx).If(always).Else(op).Commit())
		f.says(rpctypes.ErrPermissionDenied)(f.alice.Txn(f.ctx).Then(inside(op)).Commit())
	}
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Txn(f.ctx).If(clientv3.Compare(clientv3.Version("bar"), ">", 0)).Commit())
	if r, err := f.root.Get(f.ctx, "bar"); err != nil || len(r.Kvs) != 1 {
		f.Fatal(r, err)
	}
}

func (f *flow) spans() {
	f.grant(f.root, "r", "p/", clientv3.GetPrefixRangeEnd("p/"))
	f.must(f.alice.Put(f.ctx, "p/1", "1"))
	f.must(f.alice.Get(f.ctx, "p/", clientv3.WithPrefix()))
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Put(f.ctx, "p0", "1"))
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Get(f.ctx, "p", clientv3.WithPrefix()))
	f.grant(f.root, "r", "z", "\x00")
	f.must(f.alice.Put(f.ctx, "z1", "1"))
	f.must(f.alice.Put(f.ctx, strings.Repeat("\xff", 10), "1"))
	f.must(f.alice.Delete(f.ctx, "z", clientv3.WithFromKey()))
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Put(f.ctx, "x", "1"))
	f.must(f.root.RoleRevokePermission(f.ctx, "r", "z", "\x00"))
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Put(f.ctx, "z1", "1"))
	f.grant(f.root, "r", "\x00", "\x00")
	f.must(f.alice.Get(f.ctx, "", clientv3.WithFromKey()))
}

// onlyRoot tries what is for administrators, as a user, without identity, and with a wrong token.
func (f *flow) onlyRoot() {
	forged, err := clientv3.New(clientv3.Config{Endpoints: f.addresses[:1], Token: "forged", Logger: zap.NewNop()})
	f.must(forged, err)
	defer func() { _ = forged.Close() }()
	try := func(c *clientv3.Client, refusal error) {
		f.Helper()
		at := c.Endpoints()[0]
		for what, err := range map[string]error{
			"MemberAdd":    second(c.MemberAdd(f.ctx, []string{"http://127.0.0.1:1"})),
			"MemberUpdate": second(c.MemberUpdate(f.ctx, 1, []string{"http://127.0.0.1:1"})),
			"MemberRemove": second(c.MemberRemove(f.ctx, 1)),
			"Compact":      second(c.Compact(f.ctx, 1)),
			"Defragment":   second(c.Defragment(f.ctx, at)),
			"HashKV":       second(c.HashKV(f.ctx, at, 0)),
			"MoveLeader":   second(c.MoveLeader(f.ctx, 1)),
			"Downgrade":    second(c.Downgrade(f.ctx, clientv3.DowngradeValidate, "3.6.0")),
			"AlarmDisarm":  second(c.AlarmDisarm(f.ctx, &clientv3.AlarmMember{MemberID: 1, Alarm: pb.AlarmType_NOSPACE})),
			"Snapshot":     second(c.SnapshotWithVersion(f.ctx)),
			"RoleList":     second(c.RoleList(f.ctx)),
			"RoleGet":      second(c.RoleGet(f.ctx, "root")),
			"UserGet":      second(c.UserGet(f.ctx, "root")),
			"UserAdd":      second(c.UserAdd(f.ctx, "mallory", "x")),
			"AuthDisable":  second(c.AuthDisable(f.ctx)),
		} {
			if err == nil || !strings.Contains(err.Error(), refusal.Error()) {
				f.Errorf("%s: %v, not %v", what, err, refusal)
			}
		}
	}
	try(f.alice, rpctypes.ErrPermissionDenied)
	try(f.stranger, rpctypes.ErrUserEmpty)
	try(forged, rpctypes.ErrInvalidAuthToken)
	f.must(f.root.HashKV(f.ctx, f.root.Endpoints()[0], 0))
	for _, c := range []*clientv3.Client{f.alice, f.root} {
		f.must(c.MemberList(f.ctx))
		f.must(c.Status(f.ctx, c.Endpoints()[0]))
		f.must(c.AlarmList(f.ctx))
		f.must(c.UserGet(f.ctx, "alice"))
		f.must(c.RoleGet(f.ctx, "r"))
	}
	f.says(rpctypes.ErrUserEmpty)(f.stranger.MemberList(f.ctx))
	f.says(rpctypes.ErrUserEmpty)(f.stranger.AlarmList(f.ctx))
	f.says(rpctypes.ErrUserEmpty)(f.stranger.Status(f.ctx, f.addresses[0]))
}

func second(_ any, err error) error { return err }

func (f *flow) invalid() {
	f.says(rpctypes.ErrInvalidAuthMgmt)(f.root.UserDelete(f.ctx, "root"))
	f.says(rpctypes.ErrInvalidAuthMgmt)(f.root.UserRevokeRole(f.ctx, "root", "root"))
	f.says(rpctypes.ErrInvalidAuthMgmt)(f.root.RoleDelete(f.ctx, "root"))
	f.says(rpctypes.ErrInvalidAuthMgmt)(f.root.RoleGrantPermission(f.ctx, "r", "b", "a", clientv3.PermissionType(clientv3.PermRead)))
	f.says(rpctypes.ErrUserAlreadyExist)(f.root.UserAdd(f.ctx, "alice", "x"))
	f.says(rpctypes.ErrUserNotFound)(f.root.UserDelete(f.ctx, "bob"))
	f.says(rpctypes.ErrRoleNotFound)(f.root.UserGrantRole(f.ctx, "alice", "none"))
	f.says(rpctypes.ErrRoleNotGranted)(f.root.UserRevokeRole(f.ctx, "alice", "root"))
	f.says(rpctypes.ErrPermissionNotGranted)(f.root.RoleRevokePermission(f.ctx, "r", "x", ""))
	f.must(f.root.UserGrantRole(f.ctx, "alice", "r")) // again
}

func (f *flow) leases() {
	f.says(rpctypes.ErrUserEmpty)(f.stranger.Grant(f.ctx, 100))
	lease, err := f.alice.Grant(f.ctx, 100)
	f.must(lease, err)
	f.must(f.alice.Put(f.ctx, "foo", "1", clientv3.WithLease(lease.ID)))
	f.must(f.alice.TimeToLive(f.ctx, lease.ID, clientv3.WithAttachedKeys()))
	f.must(f.alice.Leases(f.ctx))
	// A node that has let a client keep a lease alive does so for ten seconds. So this is another lease.
	own, err := f.alice.Grant(f.ctx, 100)
	f.must(own, err)
	f.must(f.alice.KeepAliveOnce(f.ctx, own.ID))
	f.says(rpctypes.ErrUserEmpty)(f.stranger.TimeToLive(f.ctx, lease.ID))
	f.says(rpctypes.ErrUserEmpty)(f.stranger.Revoke(f.ctx, lease.ID))
	f.says(rpctypes.ErrUserEmpty)(f.stranger.KeepAliveOnce(f.ctx, lease.ID))

	f.must(f.root.Put(f.ctx, "bar", "1", clientv3.WithLease(lease.ID)))
	f.must(f.alice.TimeToLive(f.ctx, lease.ID))
	f.says(rpctypes.ErrPermissionDenied)(f.alice.TimeToLive(f.ctx, lease.ID, clientv3.WithAttachedKeys()))
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Leases(f.ctx))
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Put(f.ctx, "foo", "2", clientv3.WithLease(lease.ID)))
	f.says(rpctypes.ErrPermissionDenied)(f.alice.Revoke(f.ctx, lease.ID))
	for range f.addresses {
		f.says(rpctypes.ErrPermissionDenied)(f.as("alice").KeepAliveOnce(f.ctx, lease.ID))
	}
	f.must(f.root.KeepAliveOnce(f.ctx, lease.ID))
	f.says(rpctypes.ErrLeaseNotFound)(f.alice.Revoke(f.ctx, 0))
	f.says(rpctypes.ErrLeaseNotFound)(f.alice.KeepAliveOnce(f.ctx, 0))
	f.must(f.root.Delete(f.ctx, "bar"))
	f.must(f.alice.Revoke(f.ctx, lease.ID))
	f.says(rpctypes.ErrLeaseNotFound)(f.alice.Revoke(f.ctx, lease.ID))
}

// watches: a refused one does not harm the other watch on the same stream, whose id is 0.
func (f *flow) watches() {
	f.grant(f.root, "r", "k1", "k3")
	mine := f.alice.Watch(f.ctx, "k1", clientv3.WithRange("k3"), clientv3.WithCreatedNotify())
	f.created(mine)
	for _, refused := range []clientv3.WatchChan{
		f.alice.Watch(f.ctx, "bar"),
		f.alice.Watch(f.ctx, "k1", clientv3.WithRange("k4"), clientv3.WithRev(1)),
		f.alice.Watch(f.ctx, "foo", clientv3.WithFromKey()), // may read foo alone
	} {
		r, ok := <-refused
		if !ok || !r.Canceled {
			f.Fatalf("not refused: %+v", r)
		}
		f.says(rpctypes.ErrPermissionDenied)(nil, r.Err())
	}
	f.must(f.root.Put(f.ctx, "k2", "1"))
	f.next(mine, "k2")
}

// created expects that a watch has begun.
func (f *flow) created(ch clientv3.WatchChan) {
	f.Helper()
	if r := <-ch; !r.Created || r.Err() != nil {
		f.Fatalf("not created: %+v, %v", r, r.Err())
	}
}

// next expects an event.
func (f *flow) next(ch clientv3.WatchChan, key string) {
	f.Helper()
	r, ok := <-ch
	if !ok || r.Err() != nil || len(r.Events) != 1 || string(r.Events[0].Kv.Key) != key {
		f.Fatalf("no event of %s: %+v, %v", key, r, r.Err())
	}
}

// watchesGoOn: a watch is not disturbed by what happens to others, or when auth is turned off. A client whose user was
// made anew can watch again.
func (f *flow) watchesGoOn() {
	foo := f.alice.Watch(f.ctx, "foo", clientv3.WithCreatedNotify())
	f.created(foo)
	f.must(f.root.UserAdd(f.ctx, "bob", "bob"))
	f.must(f.root.UserGrantRole(f.ctx, "bob", "r"))
	bob := f.as("bob")
	f.must(bob.Get(f.ctx, "foo"))
	f.must(f.root.UserDelete(f.ctx, "bob"))
	f.must(f.root.Put(f.ctx, "foo", "1"))
	f.next(foo, "foo")
	f.must(f.root.UserAdd(f.ctx, "bob", "bob"))
	f.must(f.root.UserGrantRole(f.ctx, "bob", "r"))
	again := bob.Watch(f.ctx, "foo", clientv3.WithCreatedNotify())
	f.created(again)
	f.must(f.root.AuthDisable(f.ctx))
	f.must(f.stranger.Put(f.ctx, "foo", "2"))
	f.next(foo, "foo")
	f.next(again, "foo")
	bar := f.alice.Watch(f.ctx, "bar", clientv3.WithCreatedNotify())
	f.created(bar)
	f.must(f.stranger.Put(f.ctx, "bar", "1"))
	f.next(bar, "bar")
}

// elections of two users do not get in each other's way.
func (f *flow) elections() {
	f.must(f.root.UserAdd(f.ctx, "bob", "bob"))
	f.must(f.root.RoleAdd(f.ctx, "s"))
	f.must(f.root.UserGrantRole(f.ctx, "bob", "s"))
	f.grant(f.root, "r", "k1/", "k10")
	f.grant(f.root, "s", "k2/", "k20")
	for round := range 2 {
		for name, prefix := range map[string]string{"alice": "k1/vote", "bob": "k2/vote"} {
			session, err := concurrency.NewSession(f.as(name))
			f.must(session, err)
			e := concurrency.NewElection(session, prefix)
			f.must(nil, e.Campaign(f.ctx, fmt.Sprint(round)))
			f.must(e.Leader(f.ctx))
			f.must(nil, e.Resign(f.ctx))
			f.must(nil, session.Close())
		}
	}
	session, err := concurrency.NewSession(f.as("bob"))
	f.must(session, err)
	f.says(rpctypes.ErrPermissionDenied)(nil, concurrency.NewElection(session, "k1/vote").Campaign(f.ctx, "x"))
	f.must(nil, session.Close())
}

// atOnce: no client is refused because users and roles change while it asks.
func (f *flow) atOnce() {
	var clients sync.WaitGroup
	errs := make(chan error, 10)
	for i := range cap(errs) {
		c := f.as([]string{"root", "alice"}[i%2])
		clients.Go(func() {
			err := error(nil)
			for k := 0; k < 10 && err == nil; k++ {
				if name := fmt.Sprintf("%d-%d", i, k); i%2 == 0 {
					err = errors.Join(second(c.RoleAdd(f.ctx, name)), second(c.UserAdd(f.ctx, name, "x")),
						second(c.UserGrantRole(f.ctx, name, name)), second(c.RoleDelete(f.ctx, name)))
				} else {
					err = errors.Join(second(c.Put(f.ctx, "foo", name)), second(c.Get(f.ctx, "foo")))
				}
			}
			errs <- err
		})
	}
	clients.Wait()
	for range cap(errs) {
		f.must(nil, <-errs)
	}
}

// TestExpiredTokens: clients whose token has expired put and watch nevertheless, because they log in anew.
func TestExpiredTokens(t *testing.T) {
	t.Parallel()
	const life = 2 // seconds, of which etcd may take one more
	etcd := embedded.StartAny(t, func(cfg *embed.Config) { cfg.AuthTokenTTL = life })
	nodes := startNodes(t, clusterOptions{nodes: 3, maxTxnOps: 128, listen: true, configure: func(cfg *node.Config) {
		cfg.AuthTokenTTL = life
	}})
	for _, addresses := range [][]string{{etcd}, addressesOf(nodes)} {
		f := &flow{T: t, ctx: t.Context(), addresses: addresses}
		f.begin()
		f.must(f.alice.Put(f.ctx, "foo", "1"))
		time.Sleep((2*life + 1) * time.Second)
		foo := f.alice.Watch(f.ctx, "foo", clientv3.WithCreatedNotify())
		f.created(foo)
		f.must(f.alice.Put(f.ctx, "foo", "2"))
		f.next(foo, "foo")
	}
}

// TestUsersAfterRestart: users and roles, permissions and the auth revision survive a restart of all nodes.
func TestUsersAfterRestart(t *testing.T) {
	t.Parallel()
	o := clusterOptions{nodes: 3, maxTxnOps: 128, listen: true, configure: func(cfg *node.Config) {
		cfg.ElectionTimeout = time.Second
	}}
	for range o.nodes {
		o.disks = append(o.disks, vfs.NewMem())
	}
	first := startNodes(t, o)
	makeUsers(t, first[0].ClientAddr())
	want := usersOf(t, first[1].ClientAddr())
	for _, n := range first {
		if err := n.Close(); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range startNodes(t, o) {
		same(t, "the cluster", usersOf(t, n.ClientAddr()), want)
	}
}
