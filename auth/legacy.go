package auth

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// This file has the rules by which releases before 0.9.0 gave a name or a prefix to the next tenant. They apply to those
// releases' log entries, and until the upgrade is finished. Replicas diverge if their results change.

// Release selects the rules for tenants.
type Release int

const (
	// CurrentRelease retires names and prefixes.
	CurrentRelease Release = iota
	// Release08 has the rules of 0.7.0 and 0.8.0, which remember the names of deleted tenants.
	Release08
	// Release06 has the rules of 0.6.0 and earlier.
	Release06
)

// ApplyAs is Apply with the results and records of a release.
func (s *State) ApplyAs(release Release, c *pontoonpb.AuthCommand) (Result, []Record) {
	s.release = release
	defer func() { s.release = CurrentRelease }()
	return s.Apply(c)
}

// legacyComplete is complete for earlier releases.
func (s *State) legacyComplete(e *edit, method string) error {
	switch method {
	case "TenantClose":
		e.deletedNames = s.withDeleted(s.namesOf(e.tenants[0]))
	case "TenantRemove": // the first step may have had the rules of 0.6.0
		e.deletedNames = s.withDeleted(s.namesOf(e.deletedTenants[0]))
	}
	if s.release != Release06 {
		s.trackRoles(e)
	}
	return s.checkSize(e)
}

// legacyTenantAdd lets an abandoned record yield to the new tenant.
func (s *State) legacyTenantAdd(r *pontoonpb.TenantAddCommand, start *pontoonpb.TenantStart) (*edit, error) {
	name, prefix := r.GetName(), r.GetPrefix()
	if err := s.checkPrefix(prefix); err != nil {
		return nil, err
	}
	var replaced, left []*pontoonpb.AuthTenant
	for _, t := range sortedTenants(s.tenants) {
		overlaps := tenancy.Overlap(prefix, t.Prefix)
		hasName := t.Name == name || slices.Contains(t.Members, name)
		switch {
		case !overlaps && !hasName:
		case !s.abandoned(t, ""):
			return nil, conflict(t)
		case overlaps:
			replaced = append(replaced, t)
		default:
			left = append(left, withoutMember(t, name))
		}
	}
	taken := s.users[name] != nil || s.roles[name] != nil
	if err := checkTenantName(name, taken); err != nil {
		return nil, err
	}
	if r.GetPreview() {
		return nil, nil
	}
	t := &pontoonpb.AuthTenant{Name: name, Prefix: prefix, Members: []string{name}}
	if err := s.begin(t, start); err != nil {
		return nil, err
	}
	e := s.tenantWithUser(t, r.GetPasswordHash())
	e.tenants = append(left, t)
	e.deletedTenants = replaced
	if s.deleted.GetOverflowed() && len(r.GetPasswordHash()) > 0 { // the name may be one that was dropped
		e.deletedNames = s.withDeleted(t.Members)
	}
	return e, nil
}

// rejoin extends an edit that adds a user. A deleted member gets its namespace back, because a wide role would otherwise
// show it all tenants. It leaves its tenant only if nothing remains of its roles and keys.
func (s *State) rejoin(e *edit, u *pontoonpb.AuthUser, start *pontoonpb.TenantStart) error {
	t := s.memberOf(u.Name)
	if t == nil {
		return nil
	}
	start = cmp.Or(start, &pontoonpb.TenantStart{Prefix: t.Prefix})
	if s.release != Release06 && mayLeave(t, u.Name) {
		if !bytes.Equal(start.Prefix, t.Prefix) || s.stale(start) {
			return tenancy.ErrStaleStart
		}
		if start.Empty {
			e.tenants = append(e.tenants, withoutMember(t, u.Name))
			return nil
		}
	}
	u.Namespace = t.Prefix
	return s.legacyJoin(e, u.Name, t.Prefix, start)
}

// legacyJoin extends an edit so that a user is a member of the tenant at a prefix, and of no other.
func (s *State) legacyJoin(e *edit, user string, prefix []byte, start *pontoonpb.TenantStart) error {
	for _, t := range sortedTenants(s.tenants) {
		same := bytes.Equal(prefix, t.Prefix)
		isNested := nested(prefix, t.Prefix)
		switch {
		case same && t.Deleting:
			return conflict(t)
		case isNested && !s.abandoned(t, user):
			return conflict(t)
		case isNested:
			e.deletedTenants = append(e.deletedTenants, t)
		case !same && slices.Contains(t.Members, user):
			e.tenants = append(e.tenants, withoutMember(t, user))
		}
	}
	if start == nil { // a preview, or a cluster without tenants
		return nil
	}
	old := s.tenants[string(prefix)]
	t := &pontoonpb.AuthTenant{Prefix: prefix}
	proto.Merge(t, old)
	if err := s.restart(t, user, start); err != nil {
		return err
	}
	addMember(t, user)
	if !proto.Equal(old, t) {
		e.tenants = append(e.tenants, t)
		e.takes = true
	}
	return nil
}

// restart hides from a user that joins t the history that may be a predecessor's. The commands for users and namespaces
// do not say when an unnamed tenant ends, so that is inferred from its users and keys.
func (s *State) restart(t *pontoonpb.AuthTenant, user string, start *pontoonpb.TenantStart) error {
	vacant := !s.hasUsers(t, "")
	lasts := t.Name != "" && s.release != Release06
	mayHaveEnded := vacant && !lasts
	isStranger := !slices.Contains(t.Members, user)
	replaceable := start.Empty || t.Name == ""
	if mayHaveEnded && isStranger && replaceable { // a predecessor's names must not lead to its successor
		t.Name = ""
		t.Members = nil
		t.PastRoles = nil
	}
	if !bytes.Equal(start.Prefix, t.Prefix) {
		return tenancy.ErrStaleStart
	}
	if vacant && s.stale(start) {
		return tenancy.ErrStaleStart
	}
	hasEnded := mayHaveEnded && start.Empty
	if s.Tenant(t.Prefix) == nil || hasEnded {
		return s.begin(t, start)
	}
	aloneWithoutKeys := start.Empty && !s.hasUsers(t, user)
	startsAgain := vacant || aloneWithoutKeys
	if startsAgain && start.Revision > t.Start { // the same tenant, so its standbys and streams continue
		t.Start = start.Revision
		t.StartsEmpty = start.Empty
	}
	return nil
}

// mayLeave reports whether a deleted member of t is added again without a namespace if the prefix is empty. That is so if
// it had roles, and all have been deleted. The user that tenant create made belongs to its tenant until tenant delete.
func mayLeave(t *pontoonpb.AuthTenant, user string) bool {
	if t.Deleting || t.Name == user {
		return false
	}
	return slices.ContainsFunc(t.PastRoles, func(p *pontoonpb.AuthPastRoles) bool { return p.User == user && len(p.Roles) == 0 })
}

// trackRoles extends an edit so that tenants remember the roles that their members lose, until those roles are deleted.
// That tells a user whose credentials are replaced from one that was removed: see mayLeave.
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
		i = len(t.PastRoles)
		t.PastRoles = append(t.PastRoles, &pontoonpb.AuthPastRoles{User: u.Name})
	}
	lost = append(lost, t.PastRoles[i].Roles...)
	slices.Sort(lost)
	t.PastRoles[i].Roles = slices.Compact(lost)
}

// deletedNamesMax limits the remembered names that are not in use. Like sizeMax, it must be the same on all replicas.
const deletedNamesMax = 10_000

// withDeleted returns the record of deleted names with some more, or nil if it does not change.
func (s *State) withDeleted(names []string) *pontoonpb.AuthDeletedNames {
	if s.release == Release06 || len(names) == 0 {
		return nil
	}
	next := &pontoonpb.AuthDeletedNames{Hashes: slices.Clone(s.deleted.GetHashes()), Overflowed: s.deleted.GetOverflowed()}
	added := map[uint64]bool{}
	for _, name := range names {
		added[nameHash(name)] = true
	}
	next.Hashes = slices.DeleteFunc(next.Hashes, func(h uint64) bool { return added[h] })
	for _, name := range names {
		next.Hashes = append(next.Hashes, nameHash(name))
	}
	if len(next.Hashes) > deletedNamesMax {
		s.dropOldest(next)
	}
	return next
}

// dropOldest enforces deletedNamesMax. A name in use is kept, because its old certificate would open the successor.
func (s *State) dropOldest(d *pontoonpb.AuthDeletedNames) {
	inUse := map[uint64]bool{}
	for name := range s.users {
		inUse[nameHash(name)] = true
	}
	for _, t := range s.tenants {
		for _, name := range t.Members {
			inUse[nameHash(name)] = !t.Deleting
		}
	}
	excess := -deletedNamesMax
	for _, h := range d.Hashes {
		if !inUse[h] {
			excess++
		}
	}
	d.Hashes = slices.DeleteFunc(d.Hashes, func(h uint64) bool {
		if excess <= 0 || inUse[h] {
			return false
		}
		excess--
		d.Overflowed = true
		return true
	})
}

// MigrateDeletedNames remembers the tenants that the rules of 0.6.0 have deleted, as far as the last changes name them.
// It returns the changed records. A name that is in use again is skipped, because its clients may rely on certificates.
func (s *State) MigrateDeletedNames() []Record {
	var names []string
	for _, c := range s.changes {
		if c.Method != "TenantRemove" || len(c.Names) == 0 {
			continue
		}
		name := c.Names[0]
		inUse := s.users[name] != nil || s.memberOf(name) != nil
		if !inUse && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	// This raises the auth revision, or the next backups would reuse a file of users without the names.
	return s.commit(&pontoonpb.AuthCommand{Method: "FinishUpgrade"}, &edit{deletedNames: s.withDeleted(names)})
}
