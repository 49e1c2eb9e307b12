package api

import (
	"context"
	"encoding/base64"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/api/connlimit"
	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// authServer is etcd's Auth service. The placement group has the users and roles, and makes all changes. This
// node answers questions from its copy, after it has made sure that the copy is current.
type authServer struct {
	pb.UnimplementedAuthServer
	svc *Services
}

// The response headers in which AuthStatus tells a client who it is, in base64. The console cannot find that out otherwise:
// its user may come from a certificate or a token, and it needs the namespace to make sense of the full keys in roles.
const (
	userHeader      = "pontoon-user"
	namespaceHeader = "pontoon-namespace"
)

// AuthStatus implements etcdserverpb.AuthServer.
func (s *authServer) AuthStatus(
	ctx context.Context, _ *pb.AuthStatusRequest,
) (*pb.AuthStatusResponse, error) {
	c, err := s.copy(ctx)
	if err != nil {
		return nil, err
	}
	if user := s.svc.guard.User(ctx); user != "" {
		encode := base64.StdEncoding.EncodeToString
		headers := metadata.Pairs(userHeader, encode([]byte(user)), namespaceHeader, encode(c.User(user).GetNamespace()))
		if err := grpc.SetHeader(ctx, headers); err != nil {
			return nil, err
		}
	}
	return &pb.AuthStatusResponse{
		Header: s.svc.header(), Enabled: c.Enabled(), AuthRevision: c.Revision(),
	}, nil
}

// copy returns the current users and roles, unless the request has reached the service without permission.
func (s *authServer) copy(ctx context.Context) (*auth.Copy, error) {
	if err := s.svc.guard.Checked(ctx); err != nil {
		return nil, err
	}
	return s.svc.guard.Fresh(ctx)
}

// Authenticate implements etcdserverpb.AuthServer. Its answer to a wrong password does not tell whether there
// is such a user.
func (s *authServer) Authenticate(
	ctx context.Context, r *pb.AuthenticateRequest,
) (*pb.AuthenticateResponse, error) {
	password := r.GetPassword()
	r.Password = "" // whatever sees the request later must not log it
	c, err := s.svc.guard.Fresh(ctx)
	if err != nil {
		return nil, err
	}
	if !c.Enabled() {
		return nil, rpctypes.ErrGRPCAuthNotEnabled
	}
	ctx, cancel := context.WithTimeout(ctx, s.svc.timeout)
	defer cancel()
	err = s.svc.auth.Passwords.Check(ctx, c, guard.Address(ctx), r.GetName(), password)
	if err != nil {
		return nil, s.svc.clusterError(ctx, err)
	}
	connlimit.LoggedIn(ctx, r.GetName(), c.Shared() && c.CheckRoot(auth.Identity{User: r.GetName(), Since: c.Revision()}) != nil)
	token, err := s.svc.auth.Tokens.Issue(c, r.GetName())
	if err != nil {
		return nil, err
	}
	return &pb.AuthenticateResponse{Header: s.svc.header(), Token: token}, nil
}

// UserList implements etcdserverpb.AuthServer.
func (s *authServer) UserList(
	ctx context.Context, _ *pb.AuthUserListRequest,
) (*pb.AuthUserListResponse, error) {
	c, err := s.copy(ctx)
	if err != nil {
		return nil, err
	}
	resp := &pb.AuthUserListResponse{Header: s.svc.header()}
	for _, u := range c.Users() {
		resp.Users = append(resp.Users, u.GetName())
	}
	return resp, nil
}

// UserGet implements etcdserverpb.AuthServer.
func (s *authServer) UserGet(ctx context.Context, r *pb.AuthUserGetRequest) (*pb.AuthUserGetResponse, error) {
	c, err := s.copy(ctx)
	if err != nil {
		return nil, err
	}
	u := c.User(r.GetName())
	if u == nil {
		return nil, rpctypes.ErrGRPCUserNotFound
	}
	return &pb.AuthUserGetResponse{Header: s.svc.header(), Roles: slices.Clone(u.GetRoles())}, nil
}

// RoleList implements etcdserverpb.AuthServer.
func (s *authServer) RoleList(
	ctx context.Context, _ *pb.AuthRoleListRequest,
) (*pb.AuthRoleListResponse, error) {
	c, err := s.copy(ctx)
	if err != nil {
		return nil, err
	}
	resp := &pb.AuthRoleListResponse{Header: s.svc.header()}
	for _, r := range c.Roles() {
		resp.Roles = append(resp.Roles, r.GetName())
	}
	return resp, nil
}

// RoleGet implements etcdserverpb.AuthServer.
func (s *authServer) RoleGet(ctx context.Context, r *pb.AuthRoleGetRequest) (*pb.AuthRoleGetResponse, error) {
	c, err := s.copy(ctx)
	if err != nil {
		return nil, err
	}
	role := c.Role(r.GetRole())
	if role == nil {
		return nil, rpctypes.ErrGRPCRoleNotFound
	}
	return &pb.AuthRoleGetResponse{Header: s.svc.header(), Perm: auth.RoleGet(role)}, nil
}

// UserAdd implements etcdserverpb.AuthServer. The client may have hashed the password itself.
func (s *authServer) UserAdd(ctx context.Context, r *pb.AuthUserAddRequest) (*pb.AuthUserAddResponse, error) {
	if !r.GetOptions().GetNoPassword() && (r.GetPassword() != "" || r.GetHashedPassword() == "") {
		if err := s.hash(ctx, nil, &r.Password, &r.HashedPassword); err != nil {
			return nil, err
		}
	}
	r.Password = ""
	if s.svc.guard.On() {
		if err := s.svc.tenants.AddUser(ctx, r); err != nil {
			return nil, err
		}
		return &pb.AuthUserAddResponse{Header: s.svc.header()}, nil
	}
	return changeAuth(ctx, s.svc, "UserAdd", r, &pb.AuthUserAddResponse{})
}

// UserChangePassword implements etcdserverpb.AuthServer.
func (s *authServer) UserChangePassword(
	ctx context.Context, r *pb.AuthUserChangePasswordRequest,
) (*pb.AuthUserChangePasswordResponse, error) {
	if r.GetPassword() != "" {
		current := s.svc.auth.Store.Copy().User(r.GetName()).GetPassword()
		if err := s.hash(ctx, current, &r.Password, &r.HashedPassword); err != nil {
			return nil, err
		}
	}
	return changeAuth(ctx, s.svc, "UserChangePassword", r, &pb.AuthUserChangePasswordResponse{})
}

// hash replaces a password by its hash. The password must not leave this node, or get into a log. current is
// the user's present hash, if any.
func (s *authServer) hash(ctx context.Context, current []byte, password, hashed *string) error {
	if err := s.svc.guard.Checked(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.svc.timeout)
	defer cancel()
	hash, err := s.svc.auth.Passwords.Rehash(ctx, current, *password)
	*password = ""
	if err != nil {
		return s.svc.clusterError(ctx, err)
	}
	*hashed = base64.StdEncoding.EncodeToString(hash)
	return nil
}

// AuthEnable implements etcdserverpb.AuthServer.
func (s *authServer) AuthEnable(
	ctx context.Context, r *pb.AuthEnableRequest,
) (*pb.AuthEnableResponse, error) {
	return changeAuth(ctx, s.svc, "AuthEnable", r, &pb.AuthEnableResponse{})
}

// AuthDisable implements etcdserverpb.AuthServer.
func (s *authServer) AuthDisable(
	ctx context.Context, r *pb.AuthDisableRequest,
) (*pb.AuthDisableResponse, error) {
	return changeAuth(ctx, s.svc, "AuthDisable", r, &pb.AuthDisableResponse{})
}

// UserDelete implements etcdserverpb.AuthServer.
func (s *authServer) UserDelete(
	ctx context.Context, r *pb.AuthUserDeleteRequest,
) (*pb.AuthUserDeleteResponse, error) {
	return changeAuth(ctx, s.svc, "UserDelete", r, &pb.AuthUserDeleteResponse{})
}

// UserGrantRole implements etcdserverpb.AuthServer.
func (s *authServer) UserGrantRole(
	ctx context.Context, r *pb.AuthUserGrantRoleRequest,
) (*pb.AuthUserGrantRoleResponse, error) {
	return changeAuth(ctx, s.svc, "UserGrantRole", r, &pb.AuthUserGrantRoleResponse{})
}

// UserRevokeRole implements etcdserverpb.AuthServer.
func (s *authServer) UserRevokeRole(
	ctx context.Context, r *pb.AuthUserRevokeRoleRequest,
) (*pb.AuthUserRevokeRoleResponse, error) {
	return changeAuth(ctx, s.svc, "UserRevokeRole", r, &pb.AuthUserRevokeRoleResponse{})
}

// RoleAdd implements etcdserverpb.AuthServer.
func (s *authServer) RoleAdd(ctx context.Context, r *pb.AuthRoleAddRequest) (*pb.AuthRoleAddResponse, error) {
	// The name is reserved here, because the state machine must keep accepting it, as that of earlier releases does.
	if auth.IsBuiltIn(r.GetName()) {
		return nil, status.Errorf(codes.FailedPrecondition,
			"pontoon: role %[1]s is built in: grant it with etcdctl user grant-role USER %[1]s", r.GetName())
	}
	return changeAuth(ctx, s.svc, "RoleAdd", r, &pb.AuthRoleAddResponse{})
}

// RoleDelete implements etcdserverpb.AuthServer.
func (s *authServer) RoleDelete(
	ctx context.Context, r *pb.AuthRoleDeleteRequest,
) (*pb.AuthRoleDeleteResponse, error) {
	return changeAuth(ctx, s.svc, "RoleDelete", r, &pb.AuthRoleDeleteResponse{})
}

// RoleGrantPermission implements etcdserverpb.AuthServer.
func (s *authServer) RoleGrantPermission(
	ctx context.Context, r *pb.AuthRoleGrantPermissionRequest,
) (*pb.AuthRoleGrantPermissionResponse, error) {
	return changeAuth(ctx, s.svc, "RoleGrantPermission", r, &pb.AuthRoleGrantPermissionResponse{})
}

// RoleRevokePermission implements etcdserverpb.AuthServer.
func (s *authServer) RoleRevokePermission(
	ctx context.Context, r *pb.AuthRoleRevokePermissionRequest,
) (*pb.AuthRoleRevokePermissionResponse, error) {
	return changeAuth(ctx, s.svc, "RoleRevokePermission", r, &pb.AuthRoleRevokePermissionResponse{})
}

// changeAuth has the placement group execute a request that changes users or roles. Whether the client may do
// that is checked there once more, in the same step.
func changeAuth[R proto.Message](
	ctx context.Context, svc *Services, method string, req proto.Message, resp R,
) (none R, err error) {
	answer, err := svc.proposeAuth(ctx, &pontoonpb.AuthCommand{Method: method}, req)
	if err != nil {
		return none, err
	}
	if err := proto.Unmarshal(answer, resp); err != nil {
		return none, svc.clusterError(ctx, err)
	}
	m := resp.ProtoReflect()
	if header := m.Descriptor().Fields().ByName("header"); header != nil {
		m.Set(header, protoreflect.ValueOfMessage(svc.header().ProtoReflect()))
	}
	return resp, nil
}

// proposeAuth completes a command with its caller and request, and executes it.
func (svc *Services) proposeAuth(ctx context.Context, c *pontoonpb.AuthCommand, req proto.Message) ([]byte, error) {
	if err := svc.guard.Checked(ctx); err != nil {
		return nil, err
	}
	id, err := svc.guard.Identify(ctx)
	if err != nil {
		return nil, err
	}
	c.Caller = &pontoonpb.AuthCaller{
		User: id.User, Since: id.Since, Internal: guard.IsNode(ctx), Address: guard.Address(ctx),
		TimeUnix: time.Now().Unix(),
	}
	if c.Request, err = proto.Marshal(req); err != nil {
		return nil, rpctypes.ErrGRPCInvalidAuthMgmt
	}
	if c.Method == "AuthEnable" {
		c.TokenKey = auth.NewTokenKey()
	}
	ctx, cancel := context.WithTimeout(ctx, svc.timeout)
	defer cancel()
	answer, err := svc.auth.Store.Change(ctx, c)
	if err != nil {
		return nil, svc.clusterError(ctx, err)
	}
	return answer, nil
}
