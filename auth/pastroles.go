package auth

import (
	"bytes"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// trackRoles extends an edit so that tenants remember the roles that their members lose, until those roles are deleted.
// That tells a user whose credentials are replaced from one that was removed: see tenancy.MayLeave.
func (s *State) trackRoles(e *edit) {
	for _, u := range e.users {
		s.noteLostRoles(e, s.users[u.Name], u.Roles)
	}
	for _, name := range e.deletedUsers {
		s.noteLostRoles(e, s.users[name], nil)
	}
	if e.deletedRole == "" {
		return
	}
	deleted := func(role string) bool { return role == e.deletedRole }
	remembers := func(p *pontoonpb.AuthPastRoles) bool { return slices.ContainsFunc(p.Roles, deleted) }
	for _, t := range sortedTenants(s.tenants) {
		if slices.ContainsFunc(t.PastRoles, remembers) && !t.Deleting { // the edit may remove such a tenant
			e.changeTenant(t)
		}
	}
	for _, t := range e.tenants {
		for _, p := range t.PastRoles {
			p.Roles = slices.DeleteFunc(p.Roles, deleted)
		}
	}
}

// noteLostRoles records the roles of a user, who may be nil, that are not among the kept ones.
func (s *State) noteLostRoles(e *edit, u *pontoonpb.AuthUser, kept []string) {
	t := s.Tenant(u.GetNamespace())
	if t == nil {
		return
	}
	lost := slices.DeleteFunc(slices.Clone(u.Roles), func(role string) bool { return slices.Contains(kept, role) })
	if len(lost) == 0 {
		return
	}
	t = e.changeTenant(t)
	i := slices.IndexFunc(t.PastRoles, func(p *pontoonpb.AuthPastRoles) bool { return p.User == u.Name })
	if i < 0 {
		i, t.PastRoles = len(t.PastRoles), append(t.PastRoles, &pontoonpb.AuthPastRoles{User: u.Name})
	}
	lost = append(lost, t.PastRoles[i].Roles...)
	slices.Sort(lost)
	t.PastRoles[i].Roles = slices.Compact(lost)
}

// changeTenant returns the edit's version of a tenant, which may be modified.
func (e *edit) changeTenant(t *pontoonpb.AuthTenant) *pontoonpb.AuthTenant {
	i := slices.IndexFunc(e.tenants, func(other *pontoonpb.AuthTenant) bool { return bytes.Equal(other.Prefix, t.Prefix) })
	if i < 0 {
		i, e.tenants = len(e.tenants), append(e.tenants, proto.CloneOf(t))
	}
	return e.tenants[i]
}
