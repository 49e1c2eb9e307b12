package auth

import (
	"bytes"
	"fmt"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// A tenant is the record of a namespace. After MigrateTenants, State keeps these invariants:
//
//   - A user has a namespace if and only if it is a member of the tenant with that prefix.
//   - Prefixes are disjoint, and no name is a member of two tenants.
//   - A tenant that is being deleted has no users.
//   - A tenant ends only through tenantRemove, or when auth is disabled while it has neither a name nor users.
//   - The start of a prefix never decreases, even from one tenant to the next.

func (s *State) tenantAdd(r *pontoonpb.TenantAddCommand, start *pontoonpb.TenantStart) (*edit, error) {
	name, prefix := r.GetName(), r.GetPrefix()
	if err := s.checkTenantAdd(r); err != nil {
		return nil, err
	}
	if r.GetPreview() {
		return nil, nil
	}
	t := &pontoonpb.AuthTenant{Name: name, Prefix: prefix, RevivedWithKeys: !start.GetEmpty()}
	if old := s.Tenant(prefix); old != nil { // the same tenant, so its history, standbys and backups stay valid
		t = proto.CloneOf(old)
		t.Name = name
		t.RevivedWithKeys = old.RevivedWithKeys || old.Name == ""
	} else if err := s.begin(t, start); err != nil {
		return nil, err
	}
	addMember(t, name)
	e := s.tenantWithUser(t, r.GetPasswordHash())
	if s.roles[name] != nil {
		e.roles = nil // a revived tenant keeps its permissions
	}
	return e, s.useReservation(e, start)
}

func (s *State) checkTenantAdd(r *pontoonpb.TenantAddCommand) error {
	name, prefix := r.GetName(), r.GetPrefix()
	if err := s.checkPrefix(prefix); err != nil {
		return err
	}
	for _, t := range sortedTenants(s.tenants) {
		hasName := t.Name == name || slices.Contains(t.Members, name)
		obstructs := hasName || tenancy.Overlap(prefix, t.Prefix)
		lacksItsUser := t.Name == name && s.users[name] == nil
		vacant := lacksItsUser || s.abandoned(t, "")
		revivable := vacant && !t.Deleting && bytes.Equal(prefix, t.Prefix)
		if obstructs && !revivable {
			return conflict(t)
		}
	}
	ownsRole := bytes.Equal(s.retired.name(name).GetPrefix(), prefix)
	roleTaken := s.roles[name] != nil && !ownsRole
	taken := s.users[name] != nil || roleTaken
	if err := checkTenantName(name, taken); err != nil {
		return err
	}
	if err := s.checkNameReuse(r); err != nil {
		return err
	}
	return s.checkPrefixReuse(prefix, r.GetSameCustomer())
}

// checkTenantName returns why a tenant cannot have a name. taken says that a user or a role has it.
func checkTenantName(name string, taken bool) error {
	if name == rootName || name == ViewerRole { // OperatorRole is not a valid name anyway, and 0.8.0 does not reserve it
		return status.Errorf(codes.AlreadyExists, "pontoon: the name %q is reserved: choose another", name)
	}
	if taken {
		return status.Errorf(codes.AlreadyExists, "pontoon: a user or role is already named %q: delete it, or choose another name", name)
	}
	return nil
}

// tenantWithUser returns the edit that stores a named tenant with its own user and role.
func (s *State) tenantWithUser(t *pontoonpb.AuthTenant, passwordHash []byte) *edit {
	all := &pontoonpb.AuthPermission{Type: int32(authpb.Permission_READWRITE), Key: t.Prefix, RangeEnd: tenancy.End(t.Prefix)}
	return &edit{
		tenants: []*pontoonpb.AuthTenant{t},
		roles:   []*pontoonpb.AuthRole{{Name: t.Name, Permissions: []*pontoonpb.AuthPermission{all}}},
		users: []*pontoonpb.AuthUser{{
			Name: t.Name, Password: passwordHash, NoPassword: len(passwordHash) == 0,
			Roles: []string{t.Name}, Namespace: t.Prefix, Since: s.nextRevision(),
		}},
		names: []string{t.Name, quoteKey(t.Prefix)},
	}
}

func conflict(t *pontoonpb.AuthTenant) error {
	if t.Deleting {
		return status.Errorf(codes.FailedPrecondition,
			"pontoon: tenant %[1]s is being deleted: finish that with `pontoon tenant delete %[1]s`", tenancy.Label(t))
	}
	return status.Errorf(codes.FailedPrecondition, "pontoon: the name or prefix conflicts with tenant %[1]s at %[2]s: "+
		"choose another, or see `pontoon tenant show %[1]s`", tenancy.Label(t), quoteKey(t.Prefix))
}

// stale reports whether a start may precede the writes of a tenant that has ended since it was chosen.
func (s *State) stale(start *pontoonpb.TenantStart) bool {
	return start.GetRevision() == 0 || start.GetAuthVersion() < s.state.GetTenantEnded()
}

// begin makes t a new tenant.
func (s *State) begin(t *pontoonpb.AuthTenant, start *pontoonpb.TenantStart) error {
	if !bytes.Equal(start.GetPrefix(), t.Prefix) || s.stale(start) || start.GetRevision() <= t.Start {
		return tenancy.ErrStaleStart
	}
	t.Created, t.Start, t.StartsEmpty = start.Revision, start.Revision, start.Empty
	return nil
}

// endsTenancy reports whether an edit removes a tenant, takes a user from one, or frees what one had.
func (s *State) endsTenancy(e *edit) bool {
	leaves := func(user string, to []byte) bool {
		from := s.users[user].GetNamespace()
		return s.Tenant(from) != nil && !bytes.Equal(from, to)
	}
	if len(e.deletedTenants) > 0 || len(e.forgotten) > 0 {
		return true
	}
	deletesMember := slices.ContainsFunc(e.deletedUsers, func(user string) bool { return leaves(user, nil) })
	movesMember := slices.ContainsFunc(e.users, func(u *pontoonpb.AuthUser) bool { return leaves(u.Name, u.Namespace) })
	return deletesMember || movesMember
}

// hasUsers reports whether a member other than except exists.
func (s *State) hasUsers(t *pontoonpb.AuthTenant, except string) bool {
	return slices.ContainsFunc(t.Members, func(name string) bool { return name != except && s.users[name] != nil })
}

// abandoned reports whether a record only remembers a former namespace, apart from the user except.
func (s *State) abandoned(t *pontoonpb.AuthTenant, except string) bool {
	return t.Name == "" && !t.Deleting && !s.hasUsers(t, except)
}

// memberOf returns the tenant of a user, who may have been deleted, or nil.
func (s *State) memberOf(user string) *pontoonpb.AuthTenant {
	for _, t := range s.tenants {
		if slices.Contains(t.Members, user) {
			return t
		}
	}
	return nil
}

func withoutMember(t *pontoonpb.AuthTenant, user string) *pontoonpb.AuthTenant {
	t = proto.CloneOf(t)
	t.Members = slices.DeleteFunc(t.Members, func(name string) bool { return name == user })
	t.PastRoles = slices.DeleteFunc(t.PastRoles, func(p *pontoonpb.AuthPastRoles) bool { return p.User == user })
	return t
}

func addMember(t *pontoonpb.AuthTenant, user string) {
	if i, found := slices.BinarySearch(t.Members, user); !found {
		t.Members = slices.Insert(t.Members, i, user)
	}
}

// changeTenant returns the edit's version of a tenant, which may be modified.
func (e *edit) changeTenant(t *pontoonpb.AuthTenant) *pontoonpb.AuthTenant {
	i := slices.IndexFunc(e.tenants, func(other *pontoonpb.AuthTenant) bool { return bytes.Equal(other.Prefix, t.Prefix) })
	if i < 0 {
		i = len(e.tenants)
		e.tenants = append(e.tenants, proto.CloneOf(t))
	}
	return e.tenants[i]
}

// join extends an edit so that a user is a member of the tenant at a prefix, and of no other.
func (s *State) join(e *edit, r *pontoonpb.NamespaceSetRequest, start *pontoonpb.TenantStart) error {
	user, prefix := r.GetUser(), r.GetPrefix()
	for _, t := range sortedTenants(s.tenants) {
		same := bytes.Equal(prefix, t.Prefix)
		beingDeleted := same && t.Deleting
		if beingDeleted || nested(prefix, t.Prefix) {
			return conflict(t)
		}
		if !same && slices.Contains(t.Members, user) {
			e.tenants = append(e.tenants, withoutMember(t, user))
		}
	}
	old := s.Tenant(prefix)
	if old == nil || !s.hasUsers(old, "") {
		if err := s.checkPrefixReuse(prefix, r.GetSameCustomer()); err != nil {
			return err
		}
	}
	if err := s.checkNewMember(r); err != nil {
		return err
	}
	if start == nil || slices.Contains(old.GetMembers(), user) { // a preview has no start
		return nil
	}
	t := &pontoonpb.AuthTenant{Prefix: prefix}
	if old != nil {
		t = proto.CloneOf(old)
	} else if err := s.begin(t, start); err != nil {
		return err
	}
	addMember(t, user)
	e.tenants = append(e.tenants, t)
	e.takes = true
	return nil
}

// current returns a copy of a tenant's record, unless the tenant is gone.
func (s *State) current(prefix []byte, created int64) (*pontoonpb.AuthTenant, error) {
	t := s.tenants[string(prefix)]
	if t == nil || t.Created != created {
		return nil, tenancy.ErrGone
	}
	return proto.CloneOf(t), nil
}

func (s *State) tenantRaiseStart(r *pontoonpb.TenantRaiseStartRequest) (*edit, error) {
	t, err := s.current(r.GetPrefix(), r.GetCreated())
	if err != nil || r.GetStart() <= t.Start {
		return nil, err
	}
	t.Start, t.StartsEmpty = r.GetStart(), false
	return &edit{tenants: []*pontoonpb.AuthTenant{t}, takes: true, names: []string{tenancy.Label(t)}}, nil
}

func (s *State) namesOf(t *pontoonpb.AuthTenant) []string {
	return tenancy.Names(t, sortedTenants(s.tenants), s.users[t.Name])
}

// tenantClose is the first step of a deletion. It deletes the users, so that nothing is added during the other steps.
func (s *State) tenantClose(r *pontoonpb.AuthTenant) (*edit, error) {
	t, err := s.current(r.GetPrefix(), r.GetCreated())
	if err != nil {
		return nil, err
	}
	t.Deleting = true
	return &edit{tenants: []*pontoonpb.AuthTenant{t}, deletedUsers: t.Members, takes: true, names: []string{tenancy.Label(t)}}, nil
}

// tenantRemove is the last step. It moves the fence, so that a delayed step of another deletion cannot hit a successor.
func (s *State) tenantRemove(r *pontoonpb.AuthTenant) (*edit, error) {
	t, err := s.current(r.GetPrefix(), r.GetCreated())
	if err != nil || !t.Deleting {
		return nil, tenancy.ErrGone
	}
	e := &edit{deletedTenants: []*pontoonpb.AuthTenant{t}, deletedRole: t.Name, takes: true, names: []string{tenancy.Label(t)}}
	for _, u := range s.users {
		if slices.Contains(u.GetRoles(), t.Name) {
			e.deletedRole = "" // a user outside the tenant depends on it
		}
	}
	return e, nil
}

// MigrateTenants adds an unnamed tenant for each namespace that has none, and returns the changed records.
func (s *State) MigrateTenants() []Record {
	added := map[string]*pontoonpb.AuthTenant{}
	for _, u := range sortedUsers(s.users) {
		if prefix := string(u.Namespace); prefix != "" && s.tenants[prefix] == nil {
			added[prefix] = &pontoonpb.AuthTenant{Prefix: u.Namespace, Members: append(added[prefix].GetMembers(), u.Name)}
		}
	}
	if len(added) == 0 {
		return nil
	}
	keepRevision := func(next *pontoonpb.AuthState) { next.Revision = s.Revision() }
	return s.commit(&pontoonpb.AuthCommand{Method: "FinishUpgrade"}, &edit{tenants: sortedTenants(added), state: keepRevision})
}

// RestoreTenants adds tenants to a state after RestoreNamespaces. After an error, the state must be discarded.
func (s *State) RestoreTenants(tenants []*pontoonpb.AuthTenant) error {
	prefixOf := map[string][]byte{}
	for _, t := range tenants {
		if s.checkPrefix(t.Prefix) != nil || s.tenants[string(t.Prefix)] != nil || !slices.IsSorted(t.Members) {
			return fmt.Errorf("failed to restore tenant %s: its record is corrupt", tenancy.Label(t))
		}
		for _, name := range t.Members {
			prefixOf[name] = t.Prefix
		}
		s.tenants[string(t.Prefix)] = t
		s.size += tenantWeight(t)
	}
	for name, u := range s.users {
		if !bytes.Equal(prefixOf[name], s.tenants[string(u.Namespace)].GetPrefix()) {
			return fmt.Errorf("failed to restore user %q: its namespace does not match its tenant", cut(name, textMax))
		}
	}
	return nil
}

// Tenant returns the tenant with exactly this prefix, or nil.
func (s *State) Tenant(prefix []byte) *pontoonpb.AuthTenant { return s.tenants[string(prefix)] }

// Tenants returns all tenants, by prefix.
func (s *State) Tenants() []*pontoonpb.AuthTenant { return sortedTenants(s.tenants) }

// WithoutUsers returns a copy that has the versions and the tenants, but no users, roles or past changes.
func (s *State) WithoutUsers() *State {
	return &State{state: s.state, tenants: maps.Clone(s.tenants)}
}

// Tenant returns the tenant with exactly this prefix, or nil.
func (c *Copy) Tenant(prefix []byte) *pontoonpb.AuthTenant {
	if c == nil {
		return nil
	}
	return c.tenants[string(prefix)]
}

// TenantOfKey returns the tenant whose prefix begins a key, or nil.
func (c *Copy) TenantOfKey(key []byte) *pontoonpb.AuthTenant {
	for n := min(len(key), namespaceMax); n > 0; n-- {
		if t := c.Tenant(key[:n]); t != nil {
			return t
		}
	}
	return nil
}

// Tenants returns all tenants, by prefix.
func (c *Copy) Tenants() []*pontoonpb.AuthTenant {
	if c == nil {
		return nil
	}
	return sortedTenants(c.tenants)
}

func sortedTenants(tenants map[string]*pontoonpb.AuthTenant) []*pontoonpb.AuthTenant {
	return slices.SortedFunc(maps.Values(tenants), func(a, b *pontoonpb.AuthTenant) int { return bytes.Compare(a.Prefix, b.Prefix) })
}

// tenantsWith returns a copy's tenants after a change.
func tenantsWith(old map[string]*pontoonpb.AuthTenant, d *pontoonpb.AuthDelta) map[string]*pontoonpb.AuthTenant {
	if len(d.GetTenants())+len(d.GetDeletedTenants()) == 0 {
		return old
	}
	next := make(map[string]*pontoonpb.AuthTenant, len(old))
	maps.Copy(next, old)
	for _, prefix := range d.GetDeletedTenants() {
		delete(next, string(prefix))
	}
	for _, t := range d.GetTenants() {
		next[string(t.Prefix)] = t
	}
	return next
}

// tenantWeight is about what a tenant takes in memory.
func tenantWeight(t *pontoonpb.AuthTenant) int {
	if t == nil {
		return 0
	}
	n := 256 + len(t.Name) + len(t.Prefix)
	for _, name := range t.Members {
		n += 16 + len(name)
	}
	for _, p := range t.PastRoles { // as much as they weighed in the user, so that a revocation never hits sizeMax
		for _, role := range p.Roles {
			n += 16 + len(role)
		}
	}
	return n
}
