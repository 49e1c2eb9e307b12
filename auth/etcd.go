package auth

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// UserToEtcd returns a user as etcd's snapshot files have it, in the bucket authUsers.
func UserToEtcd(u *pontoonpb.AuthUser) *authpb.User {
	return &authpb.User{
		Name: []byte(u.GetName()), Password: u.GetPassword(), Roles: u.GetRoles(),
		Options: &authpb.UserAddOptions{NoPassword: u.GetNoPassword()},
	}
}

// UserFromEtcd returns a user of the bucket authUsers.
func UserFromEtcd(u *authpb.User) *pontoonpb.AuthUser {
	roles := slices.Clone(u.GetRoles())
	slices.Sort(roles)
	return &pontoonpb.AuthUser{
		Name: string(u.GetName()), Password: u.GetPassword(), Roles: slices.Compact(roles),
		NoPassword: u.GetOptions().GetNoPassword(),
	}
}

// RoleToEtcd returns a role as etcd's snapshot files have it, in the bucket authRoles.
func RoleToEtcd(r *pontoonpb.AuthRole) *authpb.Role {
	out := &authpb.Role{Name: []byte(r.GetName())}
	for _, p := range r.GetPermissions() {
		out.KeyPermission = append(out.KeyPermission, permissionToEtcd(p))
	}
	return out
}

// RoleFromEtcd returns a role of the bucket authRoles. etcd may have two permissions with the same key and
// end. They become one, which allows what both do.
func RoleFromEtcd(r *authpb.Role) *pontoonpb.AuthRole {
	out := &pontoonpb.AuthRole{Name: string(r.GetName())}
	type span struct{ key, end string }
	seen := map[span]*pontoonpb.AuthPermission{}
	for _, theirs := range r.GetKeyPermission() {
		p := permissionFromEtcd(theirs)
		at := span{string(p.GetKey()), string(p.GetRangeEnd())}
		same := seen[at]
		switch {
		case same == nil:
			seen[at] = p
			out.Permissions = append(out.Permissions, p)
		case kinds(same) == 0:
			same.Type = p.GetType()
		case kinds(p)&^kinds(same) != 0:
			same.Type = int32(authpb.Permission_READWRITE)
		}
	}
	slices.SortStableFunc(out.GetPermissions(), func(a, b *pontoonpb.AuthPermission) int {
		return bytes.Compare(a.GetKey(), b.GetKey())
	})
	return out
}

// FromEtcd returns the state of a new cluster that begins with the auth buckets of a snapshot file. The file
// does not say when a user got its password, so older identities than the file's revision are over. It has no
// key for simple tokens either: see NeedsTokenKey.
func FromEtcd(enabled bool, revision uint64, users []*authpb.User, roles []*authpb.Role) (*State, error) {
	s := NewState()
	s.state = &pontoonpb.AuthState{Enabled: enabled, Revision: max(revision, 1), Version: 1}
	if enabled {
		s.state.Fence = 1
	}
	s.journal.start = 1
	for _, r := range roles {
		role := RoleFromEtcd(r)
		if err := checkName(role.GetName(), rpctypes.ErrGRPCRoleEmpty); err != nil {
			return nil, err
		}
		role.Changed = 1
		s.roles[role.GetName()] = role
		s.size += roleWeight(role)
	}
	for _, u := range users {
		user := UserFromEtcd(u)
		if err := checkName(user.GetName(), rpctypes.ErrGRPCUserEmpty); err != nil {
			return nil, err
		}
		user.Changed, user.Since = 1, s.Revision()
		s.users[user.GetName()] = user
		s.size += userWeight(user)
	}
	if s.size > sizeMax {
		return nil, fmt.Errorf("auth: users and roles use %d MiB of memory, exceeding the limit of %d MiB",
			s.size>>20, sizeMax>>20)
	}
	return s, nil
}

// RoleGet returns the permissions of a role as etcd's RoleGet does. Role root has all, whatever it was given.
func RoleGet(r *pontoonpb.AuthRole) []*authpb.Permission {
	if r.GetName() == rootName {
		all := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte{}, RangeEnd: []byte{0}}
		return []*authpb.Permission{all}
	}
	return RoleToEtcd(r).GetKeyPermission()
}

func permissionToEtcd(p *pontoonpb.AuthPermission) *authpb.Permission {
	return &authpb.Permission{
		PermType: authpb.Permission_Type(p.GetType()), Key: p.GetKey(), RangeEnd: p.GetRangeEnd(),
	}
}

func permissionFromEtcd(p *authpb.Permission) *pontoonpb.AuthPermission {
	return &pontoonpb.AuthPermission{Type: int32(p.GetPermType()), Key: p.GetKey(), RangeEnd: p.GetRangeEnd()}
}
