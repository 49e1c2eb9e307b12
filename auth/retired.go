package auth

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// A name and a prefix belong to one customer. Certificates and JWTs prove only a name, and backups, roles and placement
// rules refer to a prefix. All of them outlive a tenant, and nothing tells them from a successor's.
//
// So a name is retired when its user is deleted from a tenant or leaves it, and a prefix when its tenant ends. A tenant
// without users counts as retired too. Only the operator can give them out again: to the same customer, or to anyone
// after tenantForget. No record is ever evicted.

// retire extends an edit so that it retires the names and prefixes that it takes from tenants, and revives those that it
// gives to one.
func (s *State) retire(e *edit) {
	for _, t := range e.tenants {
		e.revive(s.retired.prefix(t.Prefix))
	}
	for _, t := range e.deletedTenants {
		e.retired = append(e.retired, tenancy.RetirePrefix(t))
	}
	for _, u := range e.users {
		if len(u.Namespace) > 0 {
			s.reviveName(e, u.Name)
		} else {
			s.retireMember(e, u.Name)
		}
	}
	for _, name := range e.deletedUsers {
		s.retireMember(e, name)
		u := s.users[name]
		outsideTenants := u != nil && len(u.Namespace) == 0
		isSuccessor := outsideTenants && s.wasDeleted(name)
		if isSuccessor && s.retired.name(name) == nil {
			e.retired = append(e.retired, tenancy.RetireName(name, nil))
		}
	}
}

// revive deletes a record, which may be nil.
func (e *edit) revive(r *pontoonpb.AuthRetired) {
	if r != nil {
		e.revived = append(e.revived, r)
	}
}

// reviveName deletes the record of a name that joins a tenant. A record without a prefix stems from an earlier release,
// where several customers may have had the name, so the user gets that release's checks of credentials.
func (s *State) reviveName(e *edit, name string) {
	retired := s.retired.name(name)
	e.revive(retired)
	historyUnknown := retired != nil && len(retired.Prefix) == 0
	if historyUnknown && !s.wasDeleted(name) {
		hashes := slices.Concat(s.deleted.GetHashes(), []uint64{nameHash(name)})
		e.deletedNames = &pontoonpb.AuthDeletedNames{Hashes: hashes}
	}
}

// retireMember retires the name of a user that has no tenant after the edit, if it has one now.
func (s *State) retireMember(e *edit, name string) {
	t := s.Tenant(s.users[name].GetNamespace())
	if t == nil {
		return
	}
	e.retired = append(e.retired, tenancy.RetireName(name, t.Prefix))
	t = e.changeTenant(t)
	if !t.Deleting { // a deletion needs the names until its last step
		t.Members = slices.DeleteFunc(t.Members, func(member string) bool { return member == name })
	}
}

// commitRetired applies an edit to the retired records, and returns the changed ones.
func (s *State) commitRetired(e *edit) (records []Record) {
	for _, r := range slices.Concat(e.revived, e.forgotten) {
		s.retired.remove(r)
		records = append(records, s.touch(kindRetired, tenancy.RetiredKey(r), nil))
	}
	for _, r := range e.retired {
		s.retired.put(r)
		records = append(records, s.touch(kindRetired, tenancy.RetiredKey(r), r))
	}
	return records
}

func errRetiredUser(name string) error {
	return status.Errorf(codes.FailedPrecondition, "pontoon: the name %[1]q is retired, because a tenant's user had it, "+
		"and its certificates and tokens may still be valid: choose another name; once they are revoked or have expired, "+
		"`pontoon tenant forget %[1]s` frees it", cut(name, textMax))
}

// checkNameReuse returns an error if a new tenant's name may belong to another customer.
func (s *State) checkNameReuse(r *pontoonpb.TenantAddCommand) error {
	name := r.GetName()
	retired := s.retired.name(name)
	if retired == nil {
		return nil
	}
	if !r.GetSameCustomer() {
		return status.Errorf(codes.FailedPrecondition, "pontoon: the name %[1]q is retired, because a deleted tenant or user had it, "+
			"and its certificates, tokens and backups may still exist: choose another name, or pass --same-customer if that "+
			"customer returns; once nothing refers to the name, `pontoon tenant forget %[1]s` frees it", name)
	}
	prefix := r.GetPrefix()
	tenant := s.Tenant(prefix)
	retiredPrefix := s.retired.prefix(prefix)
	prefixHasOwner := tenant != nil || retiredPrefix != nil
	prefixHadName := cmp.Or(tenant.GetName(), retiredPrefix.GetTenantName()) == name
	nameHadOtherPrefix := len(retired.Prefix) > 0 && !bytes.Equal(retired.Prefix, prefix)
	if prefixHasOwner && !prefixHadName && nameHadOtherPrefix {
		return status.Errorf(codes.FailedPrecondition, "pontoon: the name %q and the prefix %s belonged to different tenants: "+
			"use the name's own prefix %s, or free one of them with `pontoon tenant forget`",
			name, quoteKey(prefix), quoteKey(retired.Prefix))
	}
	if s.wasDeleted(name) && r.GetCertificate() {
		return status.Errorf(codes.FailedPrecondition, "pontoon: more than one tenant may have had the name %[1]q, and their "+
			"certificates cannot be told apart: use a password, or revoke the earlier ones and run `pontoon tenant forget %[1]s`", name)
	}
	return nil
}

// checkNewMember returns an error if a user that joins the tenant at a prefix may have another customer's credentials.
// The prefix of a retired name proves nothing, because tenantForget may have freed it since.
func (s *State) checkNewMember(r *pontoonpb.NamespaceSetRequest) error {
	if r.GetSameCustomer() {
		return nil
	}
	name := r.GetUser()
	from := s.Tenant(s.users[name].GetNamespace())
	if from != nil && !bytes.Equal(from.Prefix, r.GetPrefix()) {
		return status.Errorf(codes.FailedPrecondition, "pontoon: user %q belongs to tenant %s, whose credentials would open the new "+
			"namespace: add another user, or pass --same-customer if both belong to one customer", cut(name, textMax), tenancy.Label(from))
	}
	if s.retired.name(name) != nil {
		return status.Errorf(codes.FailedPrecondition, "pontoon: the name %[1]q is retired, because it has belonged to a tenant, whose "+
			"credentials may still be valid: add another user, or pass --same-customer if the namespace is that customer's; once "+
			"they are replaced or revoked, `pontoon tenant forget %[1]s` frees the name", cut(name, textMax))
	}
	return nil
}

// checkPrefixReuse returns an error if a prefix may have another customer's keys. The caller has ruled out all tenants that
// overlap it, apart from one with the same prefix that is being revived.
func (s *State) checkPrefixReuse(prefix []byte, sameCustomer bool) error {
	if t := s.Tenant(prefix); t != nil {
		if sameCustomer {
			return nil
		}
		return status.Errorf(codes.FailedPrecondition, "pontoon: tenant %[1]s has no user of its own, but its keys and backups still "+
			"belong to its customer: pass --same-customer if that customer returns; for another, choose another prefix, or run "+
			"`pontoon tenant delete %[1]s` and `pontoon tenant forget %[1]s`", tenancy.Label(t))
	}
	if other := s.retired.nested(prefix); other != nil {
		return status.Errorf(codes.FailedPrecondition, "pontoon: the prefix %s overlaps the retired prefix %s of a deleted tenant: "+
			"choose another prefix; once no backup or role refers to the retired one, `pontoon tenant forget %s` frees it",
			quoteKey(prefix), quoteKey(other), prefixLabel(other))
	}
	if s.retired.prefix(prefix) != nil && !sameCustomer {
		return status.Errorf(codes.FailedPrecondition, "pontoon: the prefix %s is retired, because a deleted tenant had it, and backups "+
			"may still have its keys: choose another prefix, or pass --same-customer if that customer returns; once nothing "+
			"refers to the prefix, `pontoon tenant forget %s` frees it", quoteKey(prefix), prefixLabel(prefix))
	}
	return nil
}

func prefixLabel(prefix []byte) string { return tenancy.Label(&pontoonpb.AuthTenant{Prefix: prefix}) }

// tenantForget deletes retired records. The command's settings were chosen for them, so it fails if any has changed.
func (s *State) tenantForget(r *pontoonpb.TenantForgetCommand) (*edit, error) {
	for _, record := range r.GetRetired() {
		if !proto.Equal(record, s.retired.records[tenancy.RetiredKey(record)]) {
			return nil, tenancy.ErrStaleStart
		}
	}
	forgets := func(hash []byte) bool {
		return slices.ContainsFunc(r.GetRetired(), func(record *pontoonpb.AuthRetired) bool { return bytes.Equal(record.NameHash, hash) })
	}
	forgetsName := func(name string) bool { return forgets(tenancy.NameHash(name)) }
	for _, t := range sortedTenants(s.tenants) {
		ownName := t.Name != "" && forgetsName(t.Name)
		deletionNeedsName := t.Deleting && (ownName || slices.ContainsFunc(t.Members, forgetsName))
		if deletionNeedsName {
			return nil, conflict(t)
		}
		if ownName {
			return nil, tenancy.StillExists(t)
		}
	}
	e := &edit{forgotten: r.GetRetired(), names: []string{r.GetLabel()}}
	reused := slices.DeleteFunc(slices.Clone(s.deleted.GetHashes()), func(hash uint64) bool { return forgets(hashBytes(hash)) })
	if len(reused) < len(s.deleted.GetHashes()) {
		e.deletedNames = &pontoonpb.AuthDeletedNames{Hashes: reused}
	}
	return e, nil
}

func hashBytes(hash uint64) []byte { return binary.BigEndian.AppendUint64(nil, hash) }

// MigrateRetired retires the names that earlier releases have remembered, and those of the tenants' deleted members. It
// returns the changed records.
func (s *State) MigrateRetired() []Record {
	e := &edit{}
	s.migrateDeleted(e)
	for _, t := range sortedTenants(s.tenants) { // these records have a prefix, so they replace the ones above
		s.migrateMembers(e, t)
	}
	if len(e.retired)+len(e.tenants) == 0 && e.deletedNames == nil {
		return nil
	}
	// This raises the auth revision, or the next backups would reuse a file of users without the names.
	return s.commit(&pontoonpb.AuthCommand{Method: "FinishUpgrade"}, e)
}

// migrateDeleted retires the remembered names that no user or tenant has. The others keep their checks of credentials.
func (s *State) migrateDeleted(e *edit) {
	inUse := map[uint64]bool{}
	for name := range s.users {
		inUse[nameHash(name)] = true
	}
	for _, t := range s.tenants {
		for _, name := range s.namesOf(t) { // migrateMembers gives these a prefix, which would hide that others had them
			inUse[nameHash(name)] = true
		}
	}
	reused := &pontoonpb.AuthDeletedNames{}
	for _, hash := range s.deleted.GetHashes() {
		record := &pontoonpb.AuthRetired{NameHash: hashBytes(hash)}
		alreadyRetired := s.retired.records[tenancy.RetiredKey(record)] != nil // a restore migrates again
		if inUse[hash] || alreadyRetired {
			reused.Hashes = append(reused.Hashes, hash)
		} else {
			e.retired = append(e.retired, record)
		}
	}
	if s.deleted != nil && !proto.Equal(s.deleted, reused) {
		e.deletedNames = reused
	}
}

func (s *State) migrateMembers(e *edit, t *pontoonpb.AuthTenant) {
	deleted := func(name string) bool { return s.users[name] == nil }
	for _, name := range s.namesOf(t) {
		if deleted(name) && s.retired.name(name) == nil {
			e.retired = append(e.retired, tenancy.RetireName(name, t.Prefix))
		}
	}
	namesake := s.users[t.Name]
	ownUserLeft := t.Name != "" && namesake != nil && len(namesake.Namespace) == 0
	if ownUserLeft && s.retired.name(t.Name) == nil {
		e.retired = append(e.retired, tenancy.RetireName(t.Name, t.Prefix))
	}
	next := proto.CloneOf(t)
	next.PastRoles = nil
	if !next.Deleting {
		next.Members = slices.DeleteFunc(next.Members, deleted)
	}
	if !proto.Equal(next, t) {
		e.tenants = append(e.tenants, next)
	}
}
