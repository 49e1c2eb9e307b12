package kvdiff

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/embed"
	epb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/client"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

var (
	authSeedsFlag = flag.Int("kvdiff.auth.seeds", 4, "how many runs with users, each with the next seed")
	authOpsFlag   = flag.Int("kvdiff.auth.ops", 3000, "number of requests in each")
)

// TestAuthAsEtcd sends the requests of TestSameAsEtcd, and those of all other services, by clients of all kinds: with
// role root, with other roles, without identity, and with tokens that are wrong, over or of another cluster. Meanwhile
// users, roles and permissions change, and auth is turned off and on. The ranges are cut within the permissions. With
// even seeds, the clients use the options of package client.
//
// Pontoon differs from etcd on purpose in some points: see excused, password, grantable and emptySpans.
//
//longtest:search -kvdiff.nodes=5
func TestAuthAsEtcd(t *testing.T) {
	t.Parallel()
	first := *seedFlag
	if first == 0 {
		first = longtest.NextSeed(t)
	}
	t.Logf("-kvdiff.seed=%d", first)
	for k := range runs(*authSeedsFlag) {
		seed := first + uint64(k)
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Parallel()
			newUsers(t, seed, seed%5 == 0).mix(*authOpsFlag)
		})
	}
}

// tokenLife is so long that no token expires, in seconds.
const tokenLife = 24 * 3600

func newUsers(t *testing.T, seed uint64, jwt bool) *users {
	tokens := "simple"
	if jwt {
		secret, err := os.CreateTemp("", "kvdiff") // t.TempDir has "=" in its name
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = os.Remove(secret.Name()) })
		if _, err := secret.WriteString("for tests"); err != nil {
			t.Fatal(err)
		}
		_ = secret.Close()
		tokens = fmt.Sprintf("jwt,sign-method=HS256,ttl=%ds,priv-key=%s", tokenLife, secret.Name())
	}
	r := newRun(t, seed, func(cfg *embed.Config) { cfg.AuthToken, cfg.AuthTokenTTL = tokens, tokenLife })
	r.options.listen = true
	r.options.configure = func(cfg *node.Config) { cfg.AuthToken, cfg.AuthTokenTTL = tokens, tokenLife }
	u := &users{
		run: r, jwt: jwt, passwords: map[string][2]string{}, kept: map[int64]time.Time{},
		excuses: map[string]int{},
	}
	r.users = u
	var opts []grpc.DialOption
	if seed%2 == 0 {
		opts = client.Options() // etcd gets plain calls by them, too
	}
	u.clients = append(u.clients, embedded.Dial(t, r.etcd.Clients[0].Addr().String(), opts...))
	for _, n := range startNodes(t, r.options) {
		r.nodes = append(r.nodes, servicesOf(n))
		u.clients = append(u.clients, embedded.Dial(t, n.ClientAddr(), opts...))
	}
	return u
}

func (u *users) mix(ops int) {
	began := time.Now()
	for i := range ops {
		u.step(i, u.next())
	}
	u.as("root")
	u.compareHistory(ops)
	u.endLeases(ops)
	u.t.Logf("seed %d: %d nodes, jwt %v, %d requests in %v, the slowest took %v; auth was turned on %d times; "+
		"revision %d, auth revision %d; %d permitted without role root; differences on purpose: %v; %d refused:%s",
		u.seed, len(u.nodes), u.jwt, ops, time.Since(began).Round(time.Millisecond),
		u.slowest.Round(time.Millisecond), u.turnedOn, u.gen.Revision, u.etcd.Server.AuthStore().Revision(),
		u.permitted, u.excuses, u.failed, u.reasons())
	if u.permitted < ops/50 || u.failed > ops*2/3 || int(u.gen.Revision) < ops/10 {
		u.t.Errorf("seed %d: the requests have become too tame or too wild to prove anything", u.seed)
	}
}

// reasons lists why requests were refused, the most frequent reason first.
func (u *users) reasons() string {
	count := map[string]int{}
	for text, n := range u.refused {
		count[text[strings.LastIndex(text, "server: ")+1:]] += n
	}
	lines := slices.SortedFunc(maps.Keys(count), func(a, b string) int { return count[b] - count[a] })
	for i, text := range lines {
		lines[i] = fmt.Sprintf("\n%7d %s", count[text], strings.TrimPrefix(text, "erver: "))
	}
	return strings.Join(lines, "")
}

// next chooses a request and its client.
func (u *users) next() proto.Message {
	switch {
	case !u.enabled() && u.gen.One(100):
		u.enable()
		u.provide()
	case u.enabled() && u.gen.One(300):
		u.provide()
	}
	req := u.request()
	u.by = u.caller(req)
	u.prepare(req)
	return req
}

// prepare makes a request one that etcd and Pontoon answer in the same way.
func (u *users) prepare(req proto.Message) {
	if r, ok := req.(*pb.AuthRoleGrantPermissionRequest); ok {
		u.grantable(r)
	}
	u.emptySpans(req)
}

// enable turns auth on.
func (u *users) enable() {
	u.stepsAsRoot(
		&pb.AuthUserDeleteRequest{Name: "root"},
		&pb.AuthUserAddRequest{Name: "root", Password: "1"},
		&pb.AuthEnableRequest{},
		&pb.AuthUserGrantRoleRequest{User: "root", Role: "root"},
		&pb.AuthEnableRequest{},
	)
	if !u.enabled() {
		u.t.Fatalf("seed %d: auth cannot be enabled", u.seed)
	}
	u.turnedOn++
}

// provide lets user a do much, by permissions that touch.
func (u *users) provide() {
	u.stepsAsRoot(
		&pb.AuthUserAddRequest{Name: "a", Password: "1"},
		&pb.AuthRoleAddRequest{Name: "r"},
		&pb.AuthUserGrantRoleRequest{User: "a", Role: "r"},
		may("r", "\x00", "b"),
		may("r", "b", "\x00"),
	)
}

func (u *users) stepsAsRoot(reqs ...proto.Message) {
	for _, req := range reqs {
		u.as("root")
		u.prepare(req)
		u.step(0, req)
	}
}

func may(role, key, end string) *pb.AuthRoleGrantPermissionRequest {
	return &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: &authpb.Permission{
		PermType: authpb.READWRITE, Key: []byte(key), RangeEnd: []byte(end),
	}}
}

// caller chooses the client of a request.
func (u *users) caller(req proto.Message) caller {
	g := u.gen
	u.as("root")
	by := u.by
	switch n := g.IntN(100); {
	case u.leases.brief != 0 || needsRoot(req) && !g.One(8) || n < 35:
	case n < 40:
		by.token = nil
	case n < 43:
		nonsense := []string{"", "x", "x.1", "a.b.c"}[g.IntN(4)]
		by.token = &token{text: [sideCount]string{nonsense, nonsense, nonsense}}
	case n < 45 && by.token != nil && !u.jwt: // JWTs are signed by the same key
		by.token = &token{text: [sideCount]string{by.text[pontoonSide], by.text[etcdSide], by.text[pontoonSide]}}
	case n < 50 && len(u.tokens) > 0:
		by.token = u.tokens[g.IntN(len(u.tokens))]
	case u.enabled():
		if t := u.login(u.some()); t != nil {
			by.token = t
		}
	}
	if u.jwt && by.token != nil && by.over {
		by.token = nil // etcd takes such a token for some requests
	}
	if g.One(4) {
		by.header = rpctypes.TokenFieldNameSwagger
	}
	by.json = g.One(20) && embedded.InJSON(req)
	return by
}

// some returns a user that can log in, and most likely one with a role.
func (u *users) some() string {
	names := slices.Sorted(maps.Keys(u.passwords))
	names = slices.DeleteFunc(names, func(name string) bool { return u.passwords[name][0] == noPassword })
	for range 3 {
		name := names[u.gen.IntN(len(names))]
		if r, err := u.etcd.Server.AuthStore().UserGet(&pb.AuthUserGetRequest{Name: name}); err == nil && len(r.Roles) > 0 {
			return name
		}
	}
	return names[0]
}

// needsRoot reports whether a request is refused mostly, if other clients than those with role root send it.
func needsRoot(req proto.Message) bool {
	switch req.(type) {
	case *pb.CompactionRequest, *pb.HashKVRequest, *pb.AuthUserAddRequest, *pb.AuthUserDeleteRequest,
		*pb.AuthUserChangePasswordRequest, *pb.AuthUserGrantRoleRequest, *pb.AuthUserRevokeRoleRequest,
		*pb.AuthRoleAddRequest, *pb.AuthRoleDeleteRequest, *pb.AuthRoleGrantPermissionRequest,
		*pb.AuthRoleRevokePermissionRequest:
		return true
	}
	return false
}

// request returns one for any service.
func (u *users) request() proto.Message {
	g := u.gen
	if u.leases.brief != 0 {
		return u.run.request()
	}
	switch n := g.IntN(1000); {
	case n < 80:
		return g.UserChange(u.permissions)
	case n < 100:
		return &pb.AuthenticateRequest{Name: g.User(), Password: g.Password()}
	case n < 120:
		return g.UserQuestion()
	case n < 121:
		return &pb.AuthDisableRequest{}
	case n < 122:
		return &pb.AuthEnableRequest{}
	case n < 142:
		return u.maintenance()
	case n < 170:
		return u.recipe()
	}
	return u.run.request()
}

func (u *users) maintenance() proto.Message {
	switch u.gen.IntN(12) {
	case 0:
		return &pb.MemberListRequest{Linearizable: u.gen.One(2)}
	case 1:
		return &pb.MemberAddRequest{PeerURLs: []string{"none"}}
	case 2:
		return &pb.MemberRemoveRequest{ID: 5}
	case 3:
		return &pb.MemberUpdateRequest{ID: 5, PeerURLs: []string{"http://127.0.0.1:1"}}
	case 4:
		return &pb.MemberPromoteRequest{ID: 5}
	case 5:
		return &pb.StatusRequest{}
	case 6:
		return &pb.AlarmRequest{}
	case 7:
		return &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, Alarm: pb.AlarmType_NOSPACE}
	case 8:
		return &pb.DefragmentRequest{}
	case 9:
		return &pb.HashRequest{}
	case 10:
		return &pb.SnapshotRequest{}
	}
	return &pb.HashKVRequest{}
}

// recipe returns a request for a lock or an election that does not have to wait.
func (u *users) recipe() proto.Message {
	g := u.gen
	prefix := []string{"a", "b", "ab"}[g.IntN(3)]
	name := []byte(prefix)
	lease := u.leases.some(g)
	if lease == 0 {
		return &epb.LeaderRequest{Name: name} // the servers would grant leases with other ids
	}
	all, err := u.etcd.Range(u.asRoot(), &pb.RangeRequest{
		Key: []byte(prefix + "/"), RangeEnd: []byte(prefix + "0"),
		SortOrder: pb.RangeRequest_ASCEND, SortTarget: pb.RangeRequest_CREATE,
	})
	if err != nil {
		u.t.Fatal(err)
	}
	if len(all.Kvs) > 0 && all.Kvs[0].Lease != lease || g.One(2) {
		key := &epb.LeaderKey{Name: name, Lease: lease}
		if len(all.Kvs) > 0 {
			first := all.Kvs[0]
			key.Key, key.Rev, key.Lease = first.Key, first.CreateRevision, first.Lease
		}
		switch g.IntN(4) {
		case 0:
			return &lpb.UnlockRequest{Key: key.Key}
		case 1:
			return &epb.ProclaimRequest{Leader: key, Value: []byte("p")}
		case 2:
			return &epb.ResignRequest{Leader: key}
		}
		return &epb.LeaderRequest{Name: name}
	}
	if g.One(2) {
		return &epb.CampaignRequest{Name: name, Lease: lease, Value: []byte("c")}
	}
	return &lpb.LockRequest{Name: name, Lease: lease}
}
