package auth

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"slices"
	"sort"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// rootName is the user that auth cannot be enabled without, and the role that may do everything.
const rootName = "root"

// errBadHash is etcd's answer to a hashedPassword that is not base64, with the code that etcd's has.
var errBadHash = status.Error(codes.Unknown,
	"auth: authentication failed, password was given for no password user")

var errShortTokenKey = status.Errorf(codes.InvalidArgument, "pontoon: AuthEnable requires a random token key of %d bytes", tokenKeySize)

// plan checks a command and returns what it changes. That is nil if etcd would answer without a change.
func (s *State) plan(c *pontoonpb.AuthCommand) (*edit, proto.Message, error) {
	switch c.GetMethod() {
	case "AuthEnable":
		enable := func(*pb.AuthEnableRequest) (*edit, error) { return s.enable(c.GetTokenKey()) }
		return run(s, c, &pb.AuthEnableRequest{}, &pb.AuthEnableResponse{}, enable)
	case "AuthInitialize":
		initialize := func(r *pb.AuthUserChangePasswordRequest) (*edit, error) { return s.initialize(r, c.GetTokenKey()) }
		return run(s, c, &pb.AuthUserChangePasswordRequest{}, &pb.AuthUserChangePasswordResponse{}, initialize)
	case "AuthDisable":
		return run(s, c, &pb.AuthDisableRequest{}, &pb.AuthDisableResponse{}, s.disable)
	case "UserAdd":
		return run(s, c, &pb.AuthUserAddRequest{}, &pb.AuthUserAddResponse{}, withStart(c, s.userAdd))
	case "UserDelete":
		return run(s, c, &pb.AuthUserDeleteRequest{}, &pb.AuthUserDeleteResponse{}, s.userDelete)
	case "UserChangePassword":
		response := &pb.AuthUserChangePasswordResponse{}
		return run(s, c, &pb.AuthUserChangePasswordRequest{}, response, s.userPassword)
	case "UserGrantRole":
		return run(s, c, &pb.AuthUserGrantRoleRequest{}, &pb.AuthUserGrantRoleResponse{}, s.userGrantRole)
	case "UserRevokeRole":
		return run(s, c, &pb.AuthUserRevokeRoleRequest{}, &pb.AuthUserRevokeRoleResponse{}, s.userRevokeRole)
	case "RoleAdd":
		return run(s, c, &pb.AuthRoleAddRequest{}, &pb.AuthRoleAddResponse{}, s.roleAdd)
	case "RoleDelete":
		return run(s, c, &pb.AuthRoleDeleteRequest{}, &pb.AuthRoleDeleteResponse{}, s.roleDelete)
	case "RoleGrantPermission":
		response := &pb.AuthRoleGrantPermissionResponse{}
		return run(s, c, &pb.AuthRoleGrantPermissionRequest{}, response, s.roleGrant)
	case "RoleRevokePermission":
		response := &pb.AuthRoleRevokePermissionResponse{}
		return run(s, c, &pb.AuthRoleRevokePermissionRequest{}, response, s.roleRevoke)
	case "NamespaceSet":
		return run(s, c, &pontoonpb.NamespaceSetRequest{}, &pontoonpb.NamespaceChangeResponse{}, withStart(c, s.namespaceSet))
	case "NamespaceRemove":
		return run(s, c, &pontoonpb.NamespaceRemoveRequest{}, &pontoonpb.NamespaceChangeResponse{}, s.namespaceRemove)
	case "TenantAdd":
		add := s.tenantAdd
		if s.release != CurrentRelease {
			add = s.legacyTenantAdd
		}
		return run(s, c, &pontoonpb.TenantAddCommand{}, &pontoonpb.TenantChangeResponse{}, withStart(c, add))
	case "TenantReserve":
		return run(s, c, &pontoonpb.TenantReservation{}, &pontoonpb.TenantChangeResponse{}, s.tenantReserve)
	case "TenantRelease":
		return run(s, c, &pontoonpb.TenantReservation{}, &pontoonpb.TenantChangeResponse{}, s.tenantRelease)
	case "TenantForget":
		return run(s, c, &pontoonpb.TenantForgetCommand{}, &pontoonpb.TenantChangeResponse{}, s.tenantForget)
	case "TenantRaiseStart":
		return run(s, c, &pontoonpb.TenantRaiseStartRequest{}, &pontoonpb.TenantChangeResponse{}, s.tenantRaiseStart)
	case "TenantClose":
		return run(s, c, &pontoonpb.AuthTenant{}, &pontoonpb.TenantChangeResponse{}, s.tenantClose)
	case "TenantRemove":
		return run(s, c, &pontoonpb.AuthTenant{}, &pontoonpb.TenantChangeResponse{}, s.tenantRemove)
	}
	return nil, nil, status.Errorf(codes.Unimplemented,
		"pontoon: unknown auth command %q: upgrade this node", cut(c.GetMethod(), textMax))
}

func withStart[R any](c *pontoonpb.AuthCommand, method func(R, *pontoonpb.TenantStart) (*edit, error)) func(R) (*edit, error) {
	return func(r R) (*edit, error) { return method(r, c.GetStart()) }
}

// run checks the caller, and plans one method's request.
func run[R proto.Message](
	s *State, c *pontoonpb.AuthCommand, request R, response proto.Message, method func(R) (*edit, error),
) (*edit, proto.Message, error) {
	if err := s.checkCaller(c.GetCaller()); err != nil {
		return nil, nil, err
	}
	if proto.Unmarshal(c.GetRequest(), request) != nil {
		return nil, nil, status.Errorf(codes.InvalidArgument,
			"pontoon: malformed %s request", c.GetMethod())
	}
	e, err := method(request)
	return e, response, err
}

func (s *State) enable(tokenKey []byte) (*edit, error) {
	if s.Enabled() && !s.NeedsTokenKey() {
		return nil, nil
	}
	if !s.Enabled() {
		root, ok := s.users[rootName]
		if !ok {
			return nil, rpctypes.ErrGRPCRootUserNotExist
		}
		if !hasRoot(root) {
			return nil, rpctypes.ErrGRPCRootRoleNotExist
		}
	}
	if len(tokenKey) < tokenKeySize {
		return nil, errShortTokenKey
	}
	takes := !s.Enabled()
	return &edit{takes: takes, state: func(next *pontoonpb.AuthState) {
		next.Enabled, next.TokenKey = true, tokenKey
		next.Revision = s.Revision() // etcd does not count this change
	}}, nil
}

func (s *State) disable(*pb.AuthDisableRequest) (*edit, error) {
	if !s.Enabled() {
		return nil, nil
	}
	if u := s.firstNamespaced(func(u *pontoonpb.AuthUser) bool { return s.Tenant(u.Namespace).GetName() == "" }); u != nil {
		return nil, status.Errorf(codes.FailedPrecondition, "pontoon: cannot disable authentication while user %q has a "+
			"namespace: see `pontoon tenant namespace list`, and remove each with `pontoon tenant namespace remove`", cut(u.GetName(), textMax))
	}
	tenants := sortedTenants(s.tenants)
	for _, t := range tenants {
		if !s.abandoned(t, "") {
			return nil, status.Errorf(codes.FailedPrecondition,
				"pontoon: cannot disable authentication while tenant %s exists: see `pontoon tenant delete`", tenancy.Label(t))
		}
	}
	return &edit{deletedTenants: tenants, state: func(next *pontoonpb.AuthState) { next.Enabled, next.TokenKey = false, nil }}, nil
}

func (s *State) userAdd(r *pb.AuthUserAddRequest, start *pontoonpb.TenantStart) (*edit, error) {
	if err := checkName(r.GetName(), rpctypes.ErrGRPCUserEmpty); err != nil {
		return nil, err
	}
	if s.users[r.GetName()] != nil {
		return nil, rpctypes.ErrGRPCUserAlreadyExist
	}
	u := &pontoonpb.AuthUser{
		Name: r.GetName(), NoPassword: r.GetOptions().GetNoPassword(), Since: s.nextRevision(),
	}
	if !u.GetNoPassword() {
		hash, err := decodeHash(r.GetPassword(), r.GetHashedPassword())
		if err != nil {
			return nil, err
		}
		u.Password = hash
	}
	e := &edit{users: []*pontoonpb.AuthUser{u}, names: []string{u.GetName()}}
	if s.release != CurrentRelease {
		return e, s.rejoin(e, u, start)
	}
	if s.retired.name(u.Name) != nil {
		return nil, errRetiredUser(u.Name)
	}
	return e, nil
}

func (s *State) userDelete(r *pb.AuthUserDeleteRequest) (*edit, error) {
	if s.Enabled() && r.GetName() == rootName {
		return nil, rpctypes.ErrGRPCInvalidAuthMgmt
	}
	if s.users[r.GetName()] == nil {
		return nil, rpctypes.ErrGRPCUserNotFound
	}
	return &edit{deletedUsers: []string{r.GetName()}, takes: true, names: []string{r.GetName()}}, nil
}

func (s *State) userPassword(r *pb.AuthUserChangePasswordRequest) (*edit, error) {
	old := s.users[r.GetName()]
	if old == nil {
		return nil, rpctypes.ErrGRPCUserNotFound
	}
	u := withRoles(old, old.GetRoles())
	u.Password, u.Since = nil, s.nextRevision()
	if !u.GetNoPassword() {
		hash, err := decodeHash(r.GetPassword(), r.GetHashedPassword())
		if err != nil {
			return nil, err
		}
		u.Password = hash
	}
	return &edit{users: []*pontoonpb.AuthUser{u}, takes: true, names: []string{u.GetName()}}, nil
}

func (s *State) userGrantRole(r *pb.AuthUserGrantRoleRequest) (*edit, error) {
	u := s.users[r.GetUser()]
	if u == nil {
		return nil, rpctypes.ErrGRPCUserNotFound
	}
	if r.GetRole() != rootName && !IsBuiltIn(r.GetRole()) && s.roles[r.GetRole()] == nil {
		return nil, rpctypes.ErrGRPCRoleNotFound
	}
	if len(u.GetNamespace()) > 0 && s.clusterWide(r.GetRole()) {
		return nil, status.Errorf(codes.FailedPrecondition, "pontoon: cannot grant role %s to user %q, who has a namespace: "+
			"use another user, or run `pontoon tenant namespace remove` first", r.GetRole(), cut(u.GetName(), textMax))
	}
	i, has := slices.BinarySearch(u.GetRoles(), r.GetRole())
	if has {
		return nil, nil
	}
	u = withRoles(u, slices.Insert(slices.Clone(u.GetRoles()), i, r.GetRole()))
	return &edit{users: []*pontoonpb.AuthUser{u}, names: []string{u.GetName(), r.GetRole()}}, nil
}

func (s *State) userRevokeRole(r *pb.AuthUserRevokeRoleRequest) (*edit, error) {
	if s.Enabled() && r.GetName() == rootName && r.GetRole() == rootName {
		return nil, rpctypes.ErrGRPCInvalidAuthMgmt
	}
	u := s.users[r.GetName()]
	if u == nil {
		return nil, rpctypes.ErrGRPCUserNotFound
	}
	if !slices.Contains(u.GetRoles(), r.GetRole()) {
		return nil, rpctypes.ErrGRPCRoleNotGranted
	}
	u = withoutRole(u, r.GetRole())
	return &edit{users: []*pontoonpb.AuthUser{u}, takes: true, names: []string{u.GetName(), r.GetRole()}}, nil
}

func (s *State) roleAdd(r *pb.AuthRoleAddRequest) (*edit, error) {
	if err := checkName(r.GetName(), rpctypes.ErrGRPCRoleEmpty); err != nil {
		return nil, err
	}
	if s.roles[r.GetName()] != nil {
		return nil, rpctypes.ErrGRPCRoleAlreadyExist
	}
	return &edit{roles: []*pontoonpb.AuthRole{{Name: r.GetName()}}, names: []string{r.GetName()}}, nil
}

// roleDelete also takes the role from its users.
func (s *State) roleDelete(r *pb.AuthRoleDeleteRequest) (*edit, error) {
	if s.Enabled() && r.GetRole() == rootName {
		return nil, rpctypes.ErrGRPCInvalidAuthMgmt
	}
	if s.roles[r.GetRole()] == nil {
		return nil, rpctypes.ErrGRPCRoleNotFound
	}
	e := &edit{deletedRole: r.GetRole(), takes: true, names: []string{r.GetRole()}}
	for _, u := range s.users {
		if slices.Contains(u.GetRoles(), r.GetRole()) {
			e.users = append(e.users, withoutRole(u, r.GetRole()))
		}
	}
	slices.SortFunc(e.users, func(a, b *pontoonpb.AuthUser) int {
		return cmp.Compare(a.GetName(), b.GetName())
	})
	return e, nil
}

// roleGrant adds a permission, or replaces the type of the one with the same key and end.
func (s *State) roleGrant(r *pb.AuthRoleGrantPermissionRequest) (*edit, error) {
	if r.GetPerm() == nil {
		return nil, rpctypes.ErrGRPCPermissionNotGiven
	}
	p := permissionFromEtcd(r.GetPerm())
	if !validSpan(p.GetKey(), p.GetRangeEnd()) {
		return nil, rpctypes.ErrGRPCInvalidAuthMgmt
	}
	role := s.roles[r.GetName()]
	if role == nil {
		return nil, rpctypes.ErrGRPCRoleNotFound
	}
	e := &edit{names: []string{role.GetName(), permissionText(p)}}
	permissions := slices.Clone(role.GetPermissions())
	if i := findPermission(permissions, p.GetKey(), p.GetRangeEnd()); i >= 0 {
		e.takes = kinds(permissions[i])&^kinds(p) != 0
		permissions[i] = p
	} else {
		after := sort.Search(len(permissions), func(i int) bool {
			return bytes.Compare(permissions[i].GetKey(), p.GetKey()) > 0
		})
		permissions = slices.Insert(permissions, after, p)
	}
	e.roles = []*pontoonpb.AuthRole{{Name: role.GetName(), Permissions: permissions}}
	return e, nil
}

func (s *State) roleRevoke(r *pb.AuthRoleRevokePermissionRequest) (*edit, error) {
	role := s.roles[r.GetRole()]
	if role == nil {
		return nil, rpctypes.ErrGRPCRoleNotFound
	}
	i := findPermission(role.GetPermissions(), r.GetKey(), r.GetRangeEnd())
	if i < 0 {
		return nil, rpctypes.ErrGRPCPermissionNotGranted
	}
	permissions := slices.Delete(slices.Clone(role.GetPermissions()), i, i+1)
	return &edit{
		roles: []*pontoonpb.AuthRole{{Name: role.GetName(), Permissions: permissions}},
		takes: true,
		names: []string{role.GetName(), permissionText(role.GetPermissions()[i])},
	}, nil
}

// checkName refuses a name that is empty, or that requests or snapshot files could not hold.
func checkName(name string, empty error) error {
	switch {
	case name == "":
		return empty
	case len(name) > nameMax:
		return status.Errorf(codes.InvalidArgument, "pontoon: invalid name %s: it has %d bytes, expected at most %d",
			cut(name, textMax), len(name), nameMax)
	case !utf8.ValidString(name): // from a file
		return status.Errorf(codes.InvalidArgument, "pontoon: invalid name %q: expected UTF-8", cut(name, textMax))
	}
	return nil
}

// decodeHash returns the hash of a password as a request has it. Replicas cannot hash a password themselves:
// each would draw another salt.
func decodeHash(password, hashed string) ([]byte, error) {
	if password != "" {
		return nil, status.Error(codes.InvalidArgument,
			"pontoon: a password must be hashed before it is replicated")
	}
	hash, err := base64.StdEncoding.DecodeString(hashed)
	if err != nil {
		return nil, errBadHash
	}
	return hash, nil
}

// withRoles returns a copy of a user that has the given roles.
func withRoles(u *pontoonpb.AuthUser, roles []string) *pontoonpb.AuthUser {
	return &pontoonpb.AuthUser{
		Name: u.GetName(), Password: u.GetPassword(), NoPassword: u.GetNoPassword(), Since: u.GetSince(),
		Namespace: u.GetNamespace(), Roles: roles,
	}
}

func withoutRole(u *pontoonpb.AuthUser, role string) *pontoonpb.AuthUser {
	roles := slices.Clone(u.GetRoles())
	return withRoles(u, slices.DeleteFunc(roles, func(r string) bool { return r == role }))
}

func hasRoot(u *pontoonpb.AuthUser) bool { return slices.Contains(u.GetRoles(), rootName) }

// findPermission returns the index of the permission with exactly this key and end, or -1.
func findPermission(permissions []*pontoonpb.AuthPermission, key, end []byte) int {
	return slices.IndexFunc(permissions, func(p *pontoonpb.AuthPermission) bool {
		return bytes.Equal(p.GetKey(), key) && bytes.Equal(p.GetRangeEnd(), end)
	})
}

// The kinds of permission, as bits.
const (
	mayRead = 1 << iota
	mayWrite
)

func kinds(p *pontoonpb.AuthPermission) int {
	switch authpb.Permission_Type(p.GetType()) {
	case authpb.Permission_READ:
		return mayRead
	case authpb.Permission_WRITE:
		return mayWrite
	case authpb.Permission_READWRITE:
		return mayRead | mayWrite
	}
	return 0
}
