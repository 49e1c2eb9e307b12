package auth

import (
	"encoding/base64"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// testHash is the hash of "secret" at the lowest cost.
const testHash = "$2a$04$/TgMGx./09XuLHESFyBxEuXy/3wwpzCvnNs/PqgvY/lFI1khnEnzy"

const (
	READ      = authpb.Permission_READ
	WRITE     = authpb.Permission_WRITE
	READWRITE = authpb.Permission_READWRITE
)

func userAdd(name string) proto.Message {
	return &pb.AuthUserAddRequest{
		Name:           name,
		HashedPassword: base64.StdEncoding.EncodeToString([]byte(testHash)),
	}
}

func userWithout(name string) proto.Message {
	return &pb.AuthUserAddRequest{Name: name, Options: &authpb.UserAddOptions{NoPassword: true}}
}

func userDelete(name string) proto.Message { return &pb.AuthUserDeleteRequest{Name: name} }

func password(name, hash string) proto.Message {
	hash = base64.StdEncoding.EncodeToString([]byte(hash))
	return &pb.AuthUserChangePasswordRequest{Name: name, HashedPassword: hash}
}

func give(user, role string) proto.Message {
	return &pb.AuthUserGrantRoleRequest{User: user, Role: role}
}

func take(user, role string) proto.Message {
	return &pb.AuthUserRevokeRoleRequest{Name: user, Role: role}
}

func roleAdd(name string) proto.Message { return &pb.AuthRoleAddRequest{Name: name} }

func roleDelete(name string) proto.Message { return &pb.AuthRoleDeleteRequest{Role: name} }

func allow(role string, kind authpb.Permission_Type, key, end string) proto.Message {
	return &pb.AuthRoleGrantPermissionRequest{
		Name: role, Perm: &authpb.Permission{PermType: kind, Key: []byte(key), RangeEnd: []byte(end)},
	}
}

func disallow(role, key, end string) proto.Message {
	return &pb.AuthRoleRevokePermissionRequest{Role: role, Key: []byte(key), RangeEnd: []byte(end)}
}

var enable, disable proto.Message = &pb.AuthEnableRequest{}, &pb.AuthDisableRequest{}

// byNode is the node itself as a caller.
var byNode = &pontoonpb.AuthCaller{Internal: true}

// command makes a command of a request of etcd's Auth service.
func command(t testing.TB, request proto.Message, caller *pontoonpb.AuthCaller) *pontoonpb.AuthCommand {
	t.Helper()
	b, err := proto.Marshal(request)
	if err != nil {
		t.Fatal(err)
	}
	method := strings.TrimSuffix(reflect.TypeOf(request).Elem().Name(), "Request")
	if method != "AuthEnable" && method != "AuthDisable" {
		method = strings.TrimPrefix(method, "Auth")
	}
	c := &pontoonpb.AuthCommand{Method: method, Request: b, Caller: caller}
	if method == "AuthEnable" {
		c.TokenKey = NewTokenKey()
	}
	return c
}

// build applies requests that must succeed.
func build(t testing.TB, s *State, requests ...proto.Message) *State {
	t.Helper()
	for _, r := range requests {
		if result, _ := s.Apply(command(t, r, byNode)); result.Err != nil {
			t.Fatalf("%T %v: %v", r, r, result.Err)
		}
	}
	return s
}

// What a command does to the numbers of a state.
const (
	nothing  = "nothing"
	adds     = "adds"     // version and revision
	takes    = "takes"    // these, and the fence
	enabling = "enabling" // version and fence
)

func TestCommands(t *testing.T) {
	const hash = "hash"
	before := []proto.Message{
		userAdd("root"), give("root", "root"), roleAdd("r"), roleAdd("s"), userAdd("u"), give("u", "r"),
		userWithout("cert"),
		allow("r", READ, "a", "b"), allow("r", READWRITE, "c", "d"), allow("r", WRITE, "e", ""),
	}
	longName, errLong := strings.Repeat("n", nameMax+1), status.Error(codes.InvalidArgument, "invalid name nnn")
	clear := &pb.AuthUserAddRequest{Name: "new", Password: "secret"}
	badHash := &pb.AuthUserAddRequest{Name: "new", HashedPassword: "?"}
	for i, test := range []struct {
		do   proto.Message
		err  error
		does string // while auth is on
		when string // "on": auth is on; "off"; "": the same in both cases
	}{
		{userAdd("new"), nil, adds, ""},
		{userWithout("new"), nil, adds, ""},
		{userAdd(""), rpctypes.ErrGRPCUserEmpty, nothing, ""},
		{userAdd(longName), errLong, nothing, ""},
		{userAdd("u"), rpctypes.ErrGRPCUserAlreadyExist, nothing, ""},
		{clear, status.Error(codes.InvalidArgument, "must be hashed"), nothing, ""},
		{badHash, errBadHash, nothing, ""},

		{userDelete("u"), nil, takes, ""},
		{userDelete("new"), rpctypes.ErrGRPCUserNotFound, nothing, ""},
		{userDelete("root"), rpctypes.ErrGRPCInvalidAuthMgmt, nothing, "on"},
		{userDelete("root"), nil, takes, "off"},

		{password("u", hash), nil, takes, ""},
		{password("cert", hash), nil, takes, ""},
		{password("new", hash), rpctypes.ErrGRPCUserNotFound, nothing, ""},

		{give("u", "s"), nil, adds, ""},
		{give("u", "r"), nil, nothing, ""},
		{give("u", "root"), nil, adds, ""}, // though this role has no record
		{give("u", "new"), rpctypes.ErrGRPCRoleNotFound, nothing, ""},
		{give("new", "r"), rpctypes.ErrGRPCUserNotFound, nothing, ""},

		{take("u", "r"), nil, takes, ""},
		{take("u", "s"), rpctypes.ErrGRPCRoleNotGranted, nothing, ""},
		{take("new", "r"), rpctypes.ErrGRPCUserNotFound, nothing, ""},
		{take("root", "root"), rpctypes.ErrGRPCInvalidAuthMgmt, nothing, "on"},
		{take("root", "root"), nil, takes, "off"},

		{roleAdd("new"), nil, adds, ""},
		{roleAdd(""), rpctypes.ErrGRPCRoleEmpty, nothing, ""},
		{roleAdd("r"), rpctypes.ErrGRPCRoleAlreadyExist, nothing, ""},
		{roleDelete("r"), nil, takes, ""},
		{roleDelete("new"), rpctypes.ErrGRPCRoleNotFound, nothing, ""},
		{roleDelete("root"), rpctypes.ErrGRPCInvalidAuthMgmt, nothing, "on"},
		{roleDelete("root"), rpctypes.ErrGRPCRoleNotFound, nothing, "off"},

		{allow("s", READ, "a", "b"), nil, adds, ""},
		{allow("r", READ, "a", "b"), nil, adds, ""}, // the same again
		{allow("r", READWRITE, "a", "b"), nil, adds, ""},
		{allow("r", READ, "c", "d"), nil, takes, ""},
		{allow("r", READ, "e", ""), nil, takes, ""}, // instead of WRITE
		{allow("r", READ, "a", "\x00"), nil, adds, ""},
		{allow("new", READ, "a", "b"), rpctypes.ErrGRPCRoleNotFound, nothing, ""},
		{&pb.AuthRoleGrantPermissionRequest{Name: "r"}, rpctypes.ErrGRPCPermissionNotGiven, nothing, ""},
		{allow("r", READ, "", "b"), rpctypes.ErrGRPCInvalidAuthMgmt, nothing, ""},
		{allow("r", READ, "b", "a"), rpctypes.ErrGRPCInvalidAuthMgmt, nothing, ""},

		{disallow("r", "a", "b"), nil, takes, ""},
		{disallow("r", "a", ""), rpctypes.ErrGRPCPermissionNotGranted, nothing, ""},
		{disallow("new", "a", "b"), rpctypes.ErrGRPCRoleNotFound, nothing, ""},

		{enable, nil, enabling, "off"},
		{enable, nil, nothing, "on"},
		{disable, nil, adds, "on"},
		{disable, nil, nothing, "off"},
	} {
		for _, when := range []string{"on", "off"} {
			if test.when != "" && when != test.when {
				continue
			}
			t.Run(fmt.Sprintf("%d_%s_%s", i, command(t, test.do, nil).GetMethod(), when), func(t *testing.T) {
				s := build(t, NewState(), before...)
				does := test.does
				if when == "on" {
					build(t, s, enable)
				} else if does == takes {
					does = adds // the fence stays
				}
				checkCommand(t, s, test.do, test.err, does)
			})
		}
	}
}

func TestEnableWithoutRoot(t *testing.T) {
	s := NewState()
	checkCommand(t, s, enable, rpctypes.ErrGRPCRootUserNotExist, nothing)
	build(t, s, userAdd("root"))
	checkCommand(t, s, enable, rpctypes.ErrGRPCRootRoleNotExist, nothing)
	build(t, s, give("root", "root"))
	checkCommand(t, s, enable, nil, enabling)
}

// checkCommand applies a request, and compares the error and the change of the numbers.
func checkCommand(t *testing.T, s *State, request proto.Message, wantErr error, does string) {
	t.Helper()
	version, revision, fence := s.Version(), s.Revision(), s.Fence()
	result, records := s.Apply(command(t, request, byNode))
	if status.Code(result.Err) != status.Code(wantErr) ||
		wantErr != nil && !strings.Contains(result.Err.Error(), status.Convert(wantErr).Message()) {
		t.Fatalf("error %v, want %v", result.Err, wantErr)
	}
	switch does {
	case adds:
		version, revision = version+1, revision+1
	case takes:
		version, revision, fence = version+1, revision+1, version+1
	case enabling:
		version, fence = version+1, version+1
	}
	if s.Version() != version || s.Revision() != revision || s.Fence() != fence {
		t.Errorf(
			"version %d, revision %d, fence %d; want %d, %d, %d",
			s.Version(),
			s.Revision(),
			s.Fence(),
			version,
			revision,
			fence,
		)
	}
	if result.Version != s.Version() || result.Fence != s.Fence() {
		t.Errorf("the result has version %d and fence %d", result.Version, result.Fence)
	}
	if changed := does != nothing; changed != (len(records) > 0) {
		t.Errorf("%d records", len(records))
	}
	wantResponse := strings.TrimSuffix(reflect.TypeOf(request).Elem().Name(), "Request") + "Response"
	if result.Err != nil && result.Response != nil {
		t.Errorf("an error has the response %v", result.Response)
	} else if result.Err == nil && reflect.TypeOf(result.Response).Elem().Name() != wantResponse {
		t.Errorf("the response is %T", result.Response)
	}
}

// TestPermissionsOfRole grants and revokes permissions with equal keys and other ends.
func TestPermissionsOfRole(t *testing.T) {
	s := build(
		t,
		NewState(),
		roleAdd("r"),
		allow("r", READWRITE, "b", "d"),
		allow("r", READ, "b", "c"),
		allow("r", READ, "a", ""),
	)
	show := func() (out []string) {
		for _, p := range s.roles["r"].GetPermissions() {
			out = append(out, permissionText(p))
		}
		return out
	}
	want := []string{`read "a"`, `readwrite ["b", "d")`, `read ["b", "c")`}
	if got := show(); !slices.Equal(got, want) {
		t.Errorf("permissions %v, want %v", got, want)
	}
	// The second one with this key is replaced, too. etcd 3.7 adds a third, and keeps what was to be taken.
	build(t, s, allow("r", WRITE, "b", "c"), allow("r", READ, "b", "d"), allow("r", READ, "z", "\x00"))
	want = []string{`read "a"`, `read ["b", "d")`, `write ["b", "c")`, `read from "z"`}
	if got := show(); !slices.Equal(got, want) {
		t.Errorf("permissions %v, want %v", got, want)
	}
	build(t, s, disallow("r", "b", "d"), disallow("r", "a", ""))
	if got := show(); !slices.Equal(got, want[2:]) {
		t.Errorf("permissions %v, want %v", got, want[2:])
	}
}

// TestRoleDeleteTakesRole also checks that users keep their other roles, and their passwords.
func TestRoleDeleteTakesRole(t *testing.T) {
	s := build(
		t,
		NewState(),
		userAdd("u"),
		userAdd("v"),
		roleAdd("r"),
		roleAdd("q"),
		give("u", "r"),
		give("u", "q"),
		give("v", "q"),
	)
	v := s.users["v"]
	build(t, s, roleDelete("r"))
	u := s.users["u"]
	if !slices.Equal(u.GetRoles(), []string{"q"}) || string(u.GetPassword()) != testHash ||
		u.GetSince() != 2 {
		t.Errorf("user u is %v", u)
	}
	if s.users["v"] != v {
		t.Error("user v has changed")
	}
}

// TestCallers makes changes as different clients.
func TestCallers(t *testing.T) {
	s := build(t, NewState(), userAdd("root"), give("root", "root"), userAdd("u"))
	client := func(user string, since uint64) *pontoonpb.AuthCaller {
		return &pontoonpb.AuthCaller{User: user, Since: since}
	}
	check := func(caller *pontoonpb.AuthCaller, want error) {
		t.Helper()
		if r, _ := s.Apply(command(t, roleAdd(fmt.Sprint("r", s.Version())), caller)); r.Err != want {
			t.Errorf("%v: error %v, want %v", caller, r.Err, want)
		}
	}
	check(nil, nil)
	check(client("u", 0), nil)
	build(t, s, enable)
	root, u := s.users["root"].GetSince(), s.users["u"].GetSince()
	check(byNode, nil)
	check(client("root", root), nil)
	check(client("root", root+1), nil) // the token is younger than the password
	check(client("root", Certified), nil)
	check(nil, rpctypes.ErrGRPCUserEmpty)
	check(client("root", 0), rpctypes.ErrGRPCAuthOldRevision)
	check(client("root", root-1), rpctypes.ErrGRPCAuthOldRevision)
	check(client("u", u), rpctypes.ErrGRPCPermissionDenied)
	check(client("x", u), rpctypes.ErrGRPCAuthOldRevision)
	check(client("x", Certified), rpctypes.ErrGRPCUserNotFound)
	build(t, s, password("root", testHash))
	check(client("root", root), rpctypes.ErrGRPCAuthOldRevision)
	check(client("root", Certified), nil)
}

func TestDamagedCommands(t *testing.T) {
	s := NewState()
	for want, c := range map[codes.Code]*pontoonpb.AuthCommand{
		codes.Unimplemented:   {Method: "UserRename"},
		codes.InvalidArgument: {Method: "UserAdd", Request: []byte{0xff}},
	} {
		if r, records := s.Apply(c); status.Code(r.Err) != want || records != nil {
			t.Errorf("%v: %v and %d records", c, r.Err, len(records))
		}
	}
	build(t, s, userAdd("root"), give("root", "root"))
	if r, _ := s.Apply(&pontoonpb.AuthCommand{Method: "AuthEnable"}); status.Code(
		r.Err,
	) != codes.InvalidArgument {
		t.Errorf("AuthEnable without a key: %v", r.Err)
	}
}

// TestSizeLimit fills the state with large keys. What frees space must still work, and what needs none.
func TestSizeLimit(t *testing.T) {
	s := build(t, NewState(), roleAdd("r"), userAdd("u"), give("u", "r"))
	key := strings.Repeat("k", 8<<20)
	for i := 0; ; i++ {
		r, _ := s.Apply(command(t, allow("r", READ, key, fmt.Sprint("l", i)), byNode))
		if r.Err == nil && i < 10 {
			continue
		}
		if status.Code(r.Err) != codes.ResourceExhausted || i != 7 {
			t.Fatalf("permission %d: %v", i, r.Err)
		}
		break
	}
	build(
		t,
		s,
		take("u", "r"),
		allow("r", WRITE, key, "l0"),
		userAdd("v"),
		disallow("r", key, "l0"),
		allow("r", READ, key, "l9"),
	)
	if s.size > sizeMax {
		t.Errorf("the size is %d", s.size)
	}
	build(t, s, roleDelete("r"), userDelete("u"), userDelete("v"))
	if s.size != 0 {
		t.Errorf("the size of an empty state is %d", s.size)
	}
}

func TestHistory(t *testing.T) {
	s := NewState()
	caller := &pontoonpb.AuthCaller{User: "alice", Address: "10.0.0.1:7", TimeUnix: 1700000000}
	for _, r := range []proto.Message{
		userAdd("u"), roleAdd("r"), allow("r", READWRITE, "/a/", "/a0"), give("u", "r"),
		password("u", "hash"),
	} {
		s.Apply(command(t, r, caller))
	}
	s.Apply(command(t, userAdd("u"), caller)) // no change
	var got []string
	for _, c := range s.Changes() {
		if c.GetUser() != "alice" || c.GetAddress() != "10.0.0.1:7" || c.GetTimeUnix() != 1700000000 {
			t.Errorf("change %v", c)
		}
		got = append(
			got,
			fmt.Sprint(c.GetVersion(), " ", c.GetMethod(), " ", strings.Join(c.GetNames(), " ")),
		)
	}
	want := []string{
		"1 UserAdd u",
		"2 RoleAdd r",
		`3 RoleGrantPermission r readwrite ["/a/", "/a0")`,
		"4 UserGrantRole u r",
		"5 UserChangePassword u",
	}
	if !slices.Equal(got, want) {
		t.Errorf("changes %q, want %q", got, want)
	}
	huge := strings.Repeat("é", 10000)
	for range changesMax {
		build(t, s, roleAdd(huge), roleDelete(huge))
	}
	changes := s.Changes()
	if len(changes) != changesMax || changes[0].GetVersion() != s.Version()-changesMax+1 {
		t.Errorf("%d changes since %d; now it is %d", len(changes), changes[0].GetVersion(), s.Version())
	}
	if n := proto.Size(changes[0]); n > 2*textMax {
		t.Errorf("a change has %d bytes", n)
	}
}

// TestNoSecrets looks for a password's hash in everything that is logged or shown.
func TestNoSecrets(t *testing.T) {
	s := build(t, NewState(), userAdd("root"), give("root", "root"), userAdd("u"), password("u", testHash))
	secret := base64.StdEncoding.EncodeToString([]byte(testHash))
	var texts []string
	for _, c := range s.Changes() {
		texts = append(texts, c.String())
	}
	bad := &pb.AuthUserAddRequest{Name: "x", HashedPassword: secret + "?"}
	for _, r := range []proto.Message{userAdd("u"), userAdd(""), password("x", testHash), bad} {
		result, _ := s.Apply(command(t, r, byNode))
		if result.Err == nil {
			t.Fatalf("%T succeeded", r)
		}
		texts = append(texts, result.Err.Error())
	}
	texts = append(texts, s.Load([]byte("uu"), []byte(testHash)).Error())
	for _, text := range texts {
		if strings.Contains(text, secret[:20]) || strings.Contains(text, testHash[:20]) {
			t.Errorf("%q has a hash", text)
		}
	}
}
