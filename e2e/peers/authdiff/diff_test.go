package authdiff

import (
	"bytes"
	"encoding/base64"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	etcdauth "go.etcd.io/etcd/server/v3/auth"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

var (
	opsFlag  = flag.Int("ops", 300000, "number of changes and checks")
	seedFlag = flag.Uint64("seed", 0, "seed of the first round (default: derived from TEST_FIRST_SEED)")
)

// opsPerRound is how many operations a store gets until both sides begin afresh with the next seed.
const opsPerRound = 50000

func TestSameAsEtcd(t *testing.T) {
	seed := *seedFlag
	if seed == 0 {
		seed = longtest.NextSeed(t)
	}
	ops := *opsFlag
	if testing.Short() {
		ops = min(ops, 50000)
	}
	for ; ops > 0; ops -= opsPerRound {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			newPair(t, seed, "").run(t, min(ops, opsPerRound))
		})
		seed++
	}
}

// pair is etcd's store and ours.
type pair struct {
	*rand.Rand
	etcd *etcd
	ours *auth.State
	copy *auth.Copy
	// since has, by user, the revision at which it was added or got its password.
	since map[string]uint64
	seen  map[string]int // how often something happened
}

func newPair(t *testing.T, seed uint64, tokens string) *pair {
	return &pair{
		Rand: rand.New(rand.NewPCG(seed, 0)), etcd: newEtcd(t, tokens), ours: auth.NewState(),
		since: map[string]uint64{}, seen: map[string]int{},
	}
}

func (p *pair) run(t *testing.T, ops int) {
	for i := range ops {
		if p.IntN(4) > 0 {
			p.check(t)
			continue
		}
		request := p.request()
		p.avoidDuplicate(t, request)
		caller := "root"
		if p.IntN(10) == 0 {
			caller = p.user()
		}
		p.change(t, request, caller)
		if i%50 == 0 {
			p.compare(t)
		}
	}
	p.compare(t)
	t.Logf("%v", p.seen)
	for _, kind := range []string{"changed", "refused", "allowed", "denied", "over", "administrator"} {
		if p.seen[kind] < ops/500 {
			t.Errorf("only %d of %d operations were %s, which proves little", p.seen[kind], ops, kind)
		}
	}
}

func (p *pair) pick(words ...string) string { return words[p.IntN(len(words))] }

func (p *pair) user() string { return p.pick("root", "a", "b", "c", "d", "") }
func (p *pair) role() string {
	return p.pick("r", "r", "s", "s", "t", "t", "u", "u", "v", "v", "root", "")
}

// key returns a key of few letters, so that permissions often touch, overlap or are equal.
func (p *pair) key() []byte {
	key := make([]byte, 1+p.IntN(2))
	for i := range key {
		key[i] = "\x00ab\xff"[p.IntN(4)]
	}
	return key
}

func (p *pair) end() []byte {
	switch p.IntN(5) {
	case 0, 1:
		return nil
	case 2:
		return []byte{0}
	}
	return p.key()
}

// request returns a request that changes something. Most of them are valid.
func (p *pair) request() proto.Message {
	hash := base64.StdEncoding.EncodeToString(fmt.Append(nil, p.Uint64()))
	if p.IntN(20) == 0 {
		hash = p.pick("?", "")
	}
	switch p.IntN(34) {
	case 0:
		if p.IntN(5) == 0 {
			return &pb.AuthDisableRequest{}
		}
		return &pb.AuthEnableRequest{}
	case 1:
		return &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}
	case 2, 3, 4:
		r := &pb.AuthUserAddRequest{Name: p.user(), HashedPassword: hash}
		if p.IntN(2) == 0 {
			r.Options = &authpb.UserAddOptions{NoPassword: p.IntN(2) == 0}
		}
		return r
	case 5:
		return &pb.AuthUserDeleteRequest{Name: p.user()}
	case 6:
		return &pb.AuthUserChangePasswordRequest{Name: p.user(), HashedPassword: hash}
	case 7, 8, 9, 10:
		return &pb.AuthUserGrantRoleRequest{User: p.user(), Role: p.role()}
	case 11, 12:
		return &pb.AuthUserRevokeRoleRequest{Name: p.user(), Role: p.pick("root", p.role())}
	case 13, 14:
		return &pb.AuthRoleAddRequest{Name: p.role()}
	case 15:
		return &pb.AuthRoleDeleteRequest{Role: p.role()}
	case 16, 17, 18:
		r := &pb.AuthRoleRevokePermissionRequest{Role: p.role(), Key: p.key(), RangeEnd: p.end()}
		if role := p.copy.Role(r.Role); len(role.GetPermissions()) > 0 && p.IntN(3) > 0 {
			x := role.GetPermissions()[p.IntN(len(role.GetPermissions()))]
			r.Key, r.RangeEnd = x.GetKey(), x.GetRangeEnd()
		}
		return r
	}
	r := &pb.AuthRoleGrantPermissionRequest{Name: p.role(), Perm: &authpb.Permission{
		PermType: authpb.Permission_Type(p.IntN(4)), Key: p.key(), RangeEnd: p.end(),
	}}
	switch p.IntN(50) {
	case 0:
		r.Perm = nil
	case 1:
		r.Perm.Key = nil
	}
	return r
}

// avoidDuplicate revokes a permission before it is granted again, if etcd might not find it: it looks only at
// the first one with that key. TestGrantAgain shows what comes of it.
func (p *pair) avoidDuplicate(t *testing.T, request proto.Message) {
	r, ok := request.(*pb.AuthRoleGrantPermissionRequest)
	if !ok || r.Perm == nil {
		return
	}
	sameKey, same := 0, false
	for _, x := range p.copy.Role(r.Name).GetPermissions() {
		if bytes.Equal(x.GetKey(), r.Perm.Key) {
			sameKey++
			same = same || bytes.Equal(x.GetRangeEnd(), r.Perm.RangeEnd)
		}
	}
	if same && sameKey > 1 {
		p.seen["duplicate"]++
		p.change(t, &pb.AuthRoleRevokePermissionRequest{
			Role: r.Name, Key: r.Perm.Key, RangeEnd: r.Perm.RangeEnd,
		}, "root")
	}
}

// change sends a change to both sides.
func (p *pair) change(t *testing.T, request proto.Message, caller string) {
	t.Helper()
	theirs := p.etcd.change(request, &etcdauth.AuthInfo{Username: caller, Revision: p.ours.Revision()})
	result, _ := p.ours.Apply(command(t, request, &pontoonpb.AuthCaller{User: caller, Since: auth.Certified}))
	if !embedded.SameError(theirs, result.Err) {
		t.Fatalf("%T %v by %q:\netcd: %v\nhere: %v", request, request, caller, theirs, result.Err)
	}
	if p.etcd.Revision() != p.ours.Revision() || p.etcd.IsAuthEnabled() != p.ours.Enabled() {
		t.Fatalf("%T %v: etcd has auth revision %d and enabled=%t, here they are %d and %t", request, request,
			p.etcd.Revision(), p.etcd.IsAuthEnabled(), p.ours.Revision(), p.ours.Enabled())
	}
	p.copy = p.copy.With(p.ours.Since(p.copy.Version(), p.copy != nil))
	if theirs != nil {
		p.seen["refused"]++
		return
	}
	p.seen["changed"]++
	switch r := request.(type) {
	case *pb.AuthUserAddRequest:
		p.since[r.Name] = p.ours.Revision()
	case *pb.AuthUserChangePasswordRequest:
		p.since[r.Name] = p.ours.Revision()
	case *pb.AuthUserDeleteRequest:
		delete(p.since, r.Name)
	}
}

// command returns a request as the placement group gets it.
func command(t *testing.T, request proto.Message, caller *pontoonpb.AuthCaller) *pontoonpb.AuthCommand {
	b, err := proto.Marshal(request)
	if err != nil {
		t.Fatal(err)
	}
	method := strings.TrimSuffix(reflect.TypeOf(request).Elem().Name(), "Request")
	c := &pontoonpb.AuthCommand{Method: method, Request: b, Caller: caller}
	if method == "AuthEnable" {
		c.TokenKey = auth.NewTokenKey()
	} else if method != "AuthDisable" {
		c.Method = strings.TrimPrefix(method, "Auth")
	}
	return c
}

// check asks both sides whether a client may do something. The client was identified now or some changes ago.
func (p *pair) check(t *testing.T) {
	t.Helper()
	user, now := p.user(), p.ours.Revision()
	id := auth.Identity{User: user, Since: auth.Certified}
	if p.IntN(2) == 0 && now > 10 {
		id.Since = now - uint64(p.IntN(10))
	}
	// In etcd any change ends an identity, or none does. So it is asked as if the client was identified now.
	info := &etcdauth.AuthInfo{Username: user, Revision: now}
	if user == "" {
		info.Revision = 0
	}
	need := auth.Need{Key: p.key(), End: p.end()}
	what := "read"
	var theirs, ours error
	switch end := need.End; p.IntN(4) {
	case 0:
		what = "be root"
		theirs, ours = p.etcd.IsAdminPermitted(info), p.copy.CheckRoot(id)
	case 1:
		what, need.Write, need.End = "put", true, nil
		theirs, ours = p.etcd.IsPutPermitted(info, need.Key), p.copy.Check(id, need)
	default:
		if !bytes.Equal(end, []byte{0}) && bytes.Compare(end, need.Key) <= 0 {
			end = nil // there etcd's answer depends on the shape of its tree
		}
		if need.Write = p.IntN(2) == 0; need.Write {
			what = "delete"
			theirs = p.etcd.IsDeleteRangePermitted(info, need.Key, end)
		} else {
			theirs = p.etcd.IsRangePermitted(info, need.Key, end)
		}
		ours = p.copy.Check(id, need)
	}
	theirs = toGRPC(theirs)
	since, exists := p.since[user]
	over := id.Since != auth.Certified && (!exists || id.Since < since)
	if over && user != "" && p.ours.Enabled() {
		p.seen["over"]++
		theirs = rpctypes.ErrGRPCAuthOldRevision
	}
	if !embedded.SameError(theirs, ours) {
		t.Fatalf("%v wants to %s [%q, %q):\netcd: %v\nhere: %v\nuser: %v",
			id, what, need.Key, need.End, theirs, ours, p.copy.User(user))
	}
	switch {
	case !p.ours.Enabled():
		p.seen["off"]++
	case theirs != nil:
		p.seen["denied"]++
	case slices.Contains(p.copy.User(user).GetRoles(), "root"):
		p.seen["administrator"]++
	default:
		p.seen["allowed"]++
	}
}

// compare compares all users and roles in the form of etcd's snapshot files.
func (p *pair) compare(t *testing.T) {
	t.Helper()
	var users []*authpb.User
	for _, u := range p.copy.Users() {
		users = append(users, auth.UserToEtcd(u))
	}
	var roles []*authpb.Role
	for _, r := range p.copy.Roles() {
		role := auth.RoleToEtcd(r)
		sortPermissions(role.KeyPermission)
		roles = append(roles, role)
	}
	if theirs := p.etcd.buckets.GetAllUsers(); !slices.EqualFunc(theirs, users, equal[*authpb.User]) {
		t.Fatalf("users:\netcd: %v\nhere: %v", theirs, users)
	}
	if theirs := p.etcd.roles(); !slices.EqualFunc(theirs, roles, equal[*authpb.Role]) {
		t.Fatalf("roles:\netcd: %v\nhere: %v", theirs, roles)
	}
	for _, r := range p.copy.Roles() {
		theirs, err := p.etcd.RoleGet(&pb.AuthRoleGetRequest{Role: r.GetName()})
		if err != nil {
			t.Fatal(err)
		}
		ours := auth.RoleGet(r)
		sortPermissions(theirs.Perm)
		sortPermissions(ours)
		if !slices.EqualFunc(theirs.Perm, ours, equal[*authpb.Permission]) {
			t.Fatalf("role %s:\netcd: %v\nhere: %v", r.GetName(), theirs.Perm, ours)
		}
	}
}

func equal[M proto.Message](a, b M) bool { return proto.Equal(a, b) }

// TestGrantAgain shows a bug of etcd that we do not have: if a role has two permissions with the same key,
// the second one cannot be replaced. When this fails, etcd has repaired it, and avoidDuplicate can go.
func TestGrantAgain(t *testing.T) {
	p := newPair(t, 1, "")
	grant := func(kind authpb.Permission_Type, end string) {
		p.change(t, &pb.AuthRoleGrantPermissionRequest{
			Name: "r", Perm: &authpb.Permission{PermType: kind, Key: []byte("a"), RangeEnd: []byte(end)},
		}, "root")
	}
	p.change(t, &pb.AuthRoleAddRequest{Name: "r"}, "root")
	grant(authpb.Permission_READ, "b")
	grant(authpb.Permission_READWRITE, "c")
	p.compare(t)
	grant(authpb.Permission_READ, "c")
	if n := len(p.etcd.roles()[0].KeyPermission); n != 3 {
		t.Errorf("etcd has %d permissions, not 3", n)
	}
	if n := len(p.copy.Role("r").GetPermissions()); n != 2 {
		t.Errorf("here are %d permissions, not 2", n)
	}
}

// TestSameJWT has both sides take each other's tokens.
func TestSameJWT(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("for tests"), 0o600); err != nil {
		t.Fatal(err)
	}
	spec := "jwt,sign-method=HS256,ttl=10m,priv-key=" + secret
	tokens, err := auth.NewTokens(spec, 0, time.Now)
	if err != nil {
		t.Fatal(err)
	}
	p := newPair(t, 1, spec)
	p.change(t, &pb.AuthUserAddRequest{Name: "root"}, "")
	p.change(t, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}, "")
	p.change(t, &pb.AuthEnableRequest{}, "")
	token, err := tokens.Issue(p.copy, "root")
	if err != nil {
		t.Fatal(err)
	}
	ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs(rpctypes.TokenFieldNameGRPC, token))
	if owner := p.etcd.owner(t, ctx); owner != "root" {
		t.Errorf("etcd says that our token is for user %q", owner)
	}
	answer, err := p.etcd.Authenticate(t.Context(), "root", "")
	if err != nil {
		t.Fatal(err)
	}
	if id, err := tokens.Identify(p.copy, answer.Token); err != nil || id.User != "root" {
		t.Errorf("etcd's token is for %v, %v", id, err)
	}
}
