package api

import (
	"context"
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Requests to change users and roles get etcd's errors, because there can be none here.
func TestNoUsersAndRoles(t *testing.T) {
	c := newFakeCluster(t, 1)
	defer c.close()
	s, ctx := &authServer{svc: c.nodes[1].services}, context.Background()
	grant := &pb.AuthRoleGrantPermissionRequest{Name: "r", Perm: &authpb.Permission{Key: []byte("k")}}
	errOf := func(_ any, err error) error { return err }
	for _, tc := range []struct {
		call      string
		got, want error
	}{
		{"user delete", errOf(s.UserDelete(ctx, &pb.AuthUserDeleteRequest{Name: "u"})), rpctypes.ErrGRPCUserNotFound},
		{"user passwd", errOf(s.UserChangePassword(ctx, &pb.AuthUserChangePasswordRequest{Name: "u"})), rpctypes.ErrGRPCUserNotFound},
		{"user grant-role", errOf(s.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "u"})), rpctypes.ErrGRPCUserNotFound},
		{"user revoke-role", errOf(s.UserRevokeRole(ctx, &pb.AuthUserRevokeRoleRequest{Name: "u"})), rpctypes.ErrGRPCUserNotFound},
		{"role delete", errOf(s.RoleDelete(ctx, &pb.AuthRoleDeleteRequest{Role: "r"})), rpctypes.ErrGRPCRoleNotFound},
		{"role grant-permission", errOf(s.RoleGrantPermission(ctx, grant)), rpctypes.ErrGRPCRoleNotFound},
		{"role revoke-permission", errOf(s.RoleRevokePermission(ctx, &pb.AuthRoleRevokePermissionRequest{Role: "r"})), rpctypes.ErrGRPCRoleNotFound},
	} {
		if !errors.Is(tc.got, tc.want) {
			t.Errorf("%s: %v, want %v", tc.call, tc.got, tc.want)
		}
	}
}
