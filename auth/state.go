package auth

import (
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Bounds of the replicated state. All replicas must refuse the same commands, so these numbers, and the
// weights below, may only change together with a version of the cluster.
const (
	// sizeMax bounds what users and roles take in memory.
	sizeMax = 64 << 20
	// nameMax is the length of the longest name of a user or role. etcd's snapshot files hold no longer one.
	nameMax = 32768
	// changesMax is how many of the last changes are kept.
	changesMax = 1000
)

// State has all users and roles. Each replica of the placement group has one, and applies the same commands
// to it. It is not safe for concurrent use.
type State struct {
	// state has everything but users, roles and changes. This message and all others here are never modified
	// but replaced, because records and copies share them.
	state   *pontoonpb.AuthState
	users   map[string]*pontoonpb.AuthUser
	roles   map[string]*pontoonpb.AuthRole
	tenants map[string]*pontoonpb.AuthTenant // by prefix
	size    int                              // weight of all users and roles
	changes []*pontoonpb.AuthChange          // at most changesMax, oldest first
	journal journal

	retired retiredSet
	deleted *pontoonpb.AuthDeletedNames // nil: none
	release Release                     // set during ApplyAs
}

// NewState returns the state of a new cluster: auth is off, and there are no users.
func NewState() *State {
	return &State{
		state:   &pontoonpb.AuthState{Revision: 1},
		users:   map[string]*pontoonpb.AuthUser{},
		roles:   map[string]*pontoonpb.AuthRole{},
		tenants: map[string]*pontoonpb.AuthTenant{},
		retired: retiredSet{records: retiredRecords{}},
		journal: journal{max: journalMax},
	}
}

// Result is the answer to the proposer of a command.
type Result struct {
	// Err is etcd's error for a command that changed nothing.
	Err error
	// Response is etcd's response, without a header. It is nil if there is an error.
	Response proto.Message
	// Fence must be in force everywhere before the command is answered, even with an error: the answer tells
	// of changes up to that one. It is 0 before the first change that took something away.
	Fence uint64
	// Version is that of the state after the command.
	Version uint64
}

// Apply executes a command. It returns the answer and the changed records.
func (s *State) Apply(c *pontoonpb.AuthCommand) (Result, []Record) {
	e, response, err := s.plan(c)
	if err == nil && e != nil {
		err = s.complete(e, c.GetMethod())
	}
	var records []Record
	switch {
	case err != nil:
		response = nil
	case e != nil:
		records = s.commit(c, e)
	}
	return Result{Err: err, Response: response, Fence: s.Fence(), Version: s.Version()}, records
}

// complete adds what follows from an edit, and checks that it fits.
func (s *State) complete(e *edit, method string) error {
	if s.release != CurrentRelease {
		return s.legacyComplete(e, method)
	}
	// Retired records are added after the check, so that no deletion fails for lack of room. Each stems from a user
	// or a tenant that has passed it.
	if err := s.checkSize(e); err != nil {
		return err
	}
	s.retire(e)
	return nil
}

// Version counts all changes.
func (s *State) Version() uint64 { return s.state.GetVersion() }

// Fence is the version of the last change that took something away from a client.
func (s *State) Fence() uint64 { return s.state.GetFence() }

// Revision is etcd's auth revision. It counts what Version counts, except AuthEnable and reservations.
func (s *State) Revision() uint64 { return s.state.GetRevision() }

// Enabled reports whether auth is on.
func (s *State) Enabled() bool { return s.state.GetEnabled() }

// NeedsTokenKey reports whether auth is on and nothing can sign simple tokens, because the state comes from a
// snapshot file. The command AuthEnable brings a key then, too.
func (s *State) NeedsTokenKey() bool { return s.Enabled() && len(s.state.GetTokenKey()) == 0 }

// Changes returns the last changes, oldest first.
func (s *State) Changes() []*pontoonpb.AuthChange { return slices.Clone(s.changes) }

// edit is what a command will change.
type edit struct {
	// users and roles are new, or replace those of the same name. commit sets their field changed.
	users          []*pontoonpb.AuthUser
	roles          []*pontoonpb.AuthRole
	tenants        []*pontoonpb.AuthTenant
	deletedUsers   []string
	deletedRole    string                      // "": none
	deletedTenants []*pontoonpb.AuthTenant     // are deleted before tenants are added
	deletedNames   *pontoonpb.AuthDeletedNames // replaces the record; may be nil
	retired        []*pontoonpb.AuthRetired    // are new, or replace those of the same name or prefix
	revived        []*pontoonpb.AuthRetired    // are deleted, because their customer has returned
	forgotten      []*pontoonpb.AuthRetired    // are deleted, and free for any customer
	state          func(*pontoonpb.AuthState)  // changes the next state; may be nil
	takes          bool                        // some client may do less than before
	names          []string                    // for the history: what is changed, and how
}

// commit makes the change, and returns the changed records.
func (s *State) commit(c *pontoonpb.AuthCommand, e *edit) (records []Record) {
	next := &pontoonpb.AuthState{
		Enabled: s.Enabled(), Revision: s.nextRevision(), Version: s.Version() + 1,
		Fence: s.Fence(), TokenKey: s.state.GetTokenKey(), TenantEnded: s.state.GetTenantEnded(),
		Reservations: s.Reservations(),
	}
	if s.endsTenancy(e) {
		next.TenantEnded = next.Version
	}
	if e.state != nil {
		e.state(next)
	}
	// While auth is off nothing can be taken away, and AuthEnable moves the fence above all earlier changes.
	if e.takes && next.Enabled {
		next.Fence = next.Version
	}
	s.size += s.growth(e)
	s.state = next
	records = append(records, Record{Key: []byte{kindState}, Value: next})
	for _, u := range e.users {
		u.Changed = next.Version
		s.users[u.GetName()] = u
		records = append(records, s.touch(kindUser, u.GetName(), u))
	}
	for _, r := range e.roles {
		r.Changed = next.Version
		s.roles[r.GetName()] = r
		records = append(records, s.touch(kindRole, r.GetName(), r))
	}
	for _, t := range e.deletedTenants {
		delete(s.tenants, string(t.Prefix))
		records = append(records, s.touch(kindTenant, string(t.Prefix), nil))
	}
	for _, t := range e.tenants {
		s.tenants[string(t.Prefix)] = t
		records = append(records, s.touch(kindTenant, string(t.Prefix), t))
	}
	for _, name := range e.deletedUsers {
		delete(s.users, name)
		records = append(records, s.touch(kindUser, name, nil))
	}
	if e.deletedRole != "" {
		delete(s.roles, e.deletedRole)
		records = append(records, s.touch(kindRole, e.deletedRole, nil))
	}
	if e.deletedNames != nil {
		s.deleted = e.deletedNames
		records = append(records, s.touch(kindDeleted, "", s.deleted))
	}
	return slices.Concat(records, s.commitRetired(e), s.remember(c, e.names))
}

// nextRevision is the auth revision after a change.
func (s *State) nextRevision() uint64 { return s.Revision() + 1 }

// touch notes a changed or deleted user or role for the copies, and returns its record.
func (s *State) touch(kind byte, name string, m proto.Message) Record {
	s.journal.add(touched{s.Version(), kind, name})
	return Record{Key: recordKey(kind, name), Value: m}
}

// remember adds the present change to the history, and drops the oldest if there are too many.
func (s *State) remember(c *pontoonpb.AuthCommand, names []string) (records []Record) {
	change := &pontoonpb.AuthChange{
		Version: s.Version(), TimeUnix: c.GetCaller().GetTimeUnix(),
		Method: c.GetMethod(),
		User:   cut(c.GetCaller().GetUser(), textMax), Address: cut(c.GetCaller().GetAddress(), textMax),
	}
	for _, name := range names {
		change.Names = append(change.Names, cut(name, textMax))
	}
	if len(s.changes) >= changesMax {
		records = append(records, Record{Key: changeKey(s.changes[0].GetVersion())})
		s.changes = s.changes[1:]
	}
	s.changes = append(s.changes, change)
	return append(records, Record{Key: changeKey(change.GetVersion()), Value: change})
}

// checkSize refuses a change that makes the state too large. What frees space is always possible.
func (s *State) checkSize(e *edit) error {
	if n := s.growth(e); n <= 0 || s.size+s.retired.size+n <= sizeMax {
		return nil
	}
	remedy := "delete some, or grant ranges instead of single keys"
	if s.retired.size > 0 {
		remedy += ", or free retired names and prefixes with `pontoon tenant forget`"
	}
	return status.Errorf(codes.ResourceExhausted, "pontoon: users and roles have reached the limit of %d MiB: %s", sizeMax>>20, remedy)
}

// growth returns how much larger the state will be.
func (s *State) growth(e *edit) (n int) {
	for _, u := range e.users {
		n += userWeight(u) - userWeight(s.users[u.GetName()])
	}
	for _, r := range e.roles {
		n += roleWeight(r) - roleWeight(s.roles[r.GetName()])
	}
	for _, name := range e.deletedUsers {
		n -= userWeight(s.users[name])
	}
	for _, t := range e.deletedTenants {
		n -= tenantWeight(t)
	}
	for _, t := range e.tenants {
		n += tenantWeight(t)
		if old := s.Tenant(t.Prefix); !slices.Contains(e.deletedTenants, old) {
			n -= tenantWeight(old)
		}
	}
	return n - roleWeight(s.roles[e.deletedRole])
}

// userWeight is about what a user takes in memory.
func userWeight(u *pontoonpb.AuthUser) int {
	if u == nil {
		return 0
	}
	n := 256 + len(u.GetName()) + len(u.GetPassword()) + len(u.GetNamespace())
	for _, r := range u.GetRoles() {
		n += 16 + len(r)
	}
	return n
}

// roleWeight is about what a role takes in memory.
func roleWeight(r *pontoonpb.AuthRole) int {
	if r == nil {
		return 0
	}
	n := 256 + len(r.GetName())
	for _, p := range r.GetPermissions() {
		n += 128 + len(p.GetKey()) + len(p.GetRangeEnd())
	}
	return n
}

// checkCaller returns why a client may not change users and roles, or nil.
func (s *State) checkCaller(c *pontoonpb.AuthCaller) error {
	if !s.Enabled() || c.GetInternal() {
		return nil
	}
	u := s.users[c.GetUser()]
	if err := checkAlive(Identity{User: c.GetUser(), Since: c.GetSince()}, u, s.wasDeleted); err != nil {
		return err
	}
	return checkRoot(u)
}

// sortedUsers returns users by name, and sortedRoles roles.
func sortedUsers(users map[string]*pontoonpb.AuthUser) []*pontoonpb.AuthUser {
	out := make([]*pontoonpb.AuthUser, 0, len(users))
	for _, name := range slices.Sorted(maps.Keys(users)) {
		out = append(out, users[name])
	}
	return out
}

func sortedRoles(roles map[string]*pontoonpb.AuthRole) []*pontoonpb.AuthRole {
	out := make([]*pontoonpb.AuthRole, 0, len(roles))
	for _, name := range slices.Sorted(maps.Keys(roles)) {
		out = append(out, roles[name])
	}
	return out
}
