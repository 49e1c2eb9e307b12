package auth

import (
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// accessMax bounds what compiled permissions of a copy take in memory, in bytes.
const accessMax = 64 << 20

// Identity is an identified client. The zero value is a client without identity.
type Identity struct {
	User string
	// Since is the auth revision at which the client proved to be the user. If the user was deleted or got
	// another password or namespace later, the identity is over.
	Since uint64
}

// Certified is Identity.Since of a client that is named by its certificate. It holds whatever becomes of the
// user's password.
const Certified uint64 = math.MaxUint64

// Need is something that a request needs: to read or to write keys. Its span has etcd's forms: without End it
// is one key, and with End "\x00" everything from Key on.
type Need struct {
	Write    bool
	Key, End []byte
}

// Copy is an immutable copy of State. Each node has one, and replaces it when users or roles change. A nil
// *Copy is that of a new cluster: auth is off, and there are no users.
type Copy struct {
	state *pontoonpb.AuthState
	users map[string]*user
	roles *roles

	tenants    map[string]*pontoonpb.AuthTenant // by prefix
	namespaces bool                             // some user has one
	retired    retiredRecords
	deleted    deletedNames
}

// user is a user of a copy, with what checks need.
type user struct {
	*pontoonpb.AuthUser
	root bool
	set  any // a string that names the set of roles; as an interface, because sync.Map wants one
}

// Version is that of the state when it was copied.
func (c *Copy) Version() uint64 {
	if c == nil {
		return 0
	}
	return c.state.GetVersion()
}

// Fence is the version of the last change that took something away from a client.
func (c *Copy) Fence() uint64 {
	if c == nil {
		return 0
	}
	return c.state.GetFence()
}

// Revision is etcd's auth revision.
func (c *Copy) Revision() uint64 {
	if c == nil {
		return 1
	}
	return c.state.GetRevision()
}

// Enabled reports whether auth is on.
func (c *Copy) Enabled() bool { return c != nil && c.state.GetEnabled() }

// NeedsTokenKey is State.NeedsTokenKey.
func (c *Copy) NeedsTokenKey() bool { return c.Enabled() && len(c.state.GetTokenKey()) == 0 }

// User returns a user, or nil. Messages of a copy must not be modified.
func (c *Copy) User(name string) *pontoonpb.AuthUser {
	if u := c.user(name); u != nil {
		return u.AuthUser
	}
	return nil
}

func (c *Copy) user(name string) *user {
	if c == nil {
		return nil
	}
	return c.users[name]
}

// Shared reports whether auth is on, with at least two users besides root.
func (c *Copy) Shared() bool { return c.Enabled() && len(c.users) > 2 }

// HasNamespaces reports whether any user has a namespace.
func (c *Copy) HasNamespaces() bool { return c != nil && c.namespaces }

// Users returns all users, by name.
func (c *Copy) Users() []*pontoonpb.AuthUser {
	if c == nil {
		return nil
	}
	out := make([]*pontoonpb.AuthUser, 0, len(c.users))
	for _, name := range slices.Sorted(maps.Keys(c.users)) {
		out = append(out, c.users[name].AuthUser)
	}
	return out
}

// Role returns a role, or nil. etcd shows other permissions for role root: see RoleGet.
func (c *Copy) Role(name string) *pontoonpb.AuthRole {
	if c == nil {
		return nil
	}
	return c.roles.byName[name]
}

// Roles returns all roles, by name.
func (c *Copy) Roles() []*pontoonpb.AuthRole {
	if c == nil {
		return nil
	}
	return sortedRoles(c.roles.byName)
}

// Check returns etcd's error if the client may not do everything that a request needs, and nil while auth is
// off. Without needs, any identity will do.
func (c *Copy) Check(id Identity, needs ...Need) error {
	if !c.Enabled() {
		return nil
	}
	u := c.users[id.User]
	if err := c.checkAlive(id, u.message()); err != nil {
		return err
	}
	if len(needs) == 0 || u != nil && u.root {
		return nil
	}
	if u == nil {
		return rpctypes.ErrGRPCPermissionDenied
	}
	return c.roles.access(u).check(needs)
}

// CheckRoot returns etcd's error if the client does not have role root, and nil while auth is off.
func (c *Copy) CheckRoot(id Identity) error {
	if !c.Enabled() {
		return nil
	}
	u := c.User(id.User)
	if err := c.checkAlive(id, u); err != nil {
		return err
	}
	return checkRoot(u)
}

// Alive returns an error if the client has no identity, or if that is over, and nil while auth is off. As in
// etcd, a client with a certificate has an identity even if there is no such user, unless a tenant's user had the name.
func (c *Copy) Alive(id Identity) error { return c.Check(id) }

func (u *user) message() *pontoonpb.AuthUser {
	if u == nil {
		return nil
	}
	return u.AuthUser
}

// checkAlive checks the identity of a request. u is the user of that name, or nil.
func (c *Copy) checkAlive(id Identity, u *pontoonpb.AuthUser) error {
	if err := checkAlive(id, u, c.WasDeleted); err != nil {
		return err
	}
	if u == nil && c.RetiredName(id.User) != nil { // only a certificate gets here without a user
		return rpctypes.ErrGRPCPermissionDenied
	}
	if c.rejectsToken(id) {
		return rpctypes.ErrGRPCInvalidAuthToken
	}
	return nil
}

// checkAlive has the checks that State repeats when it applies a command. Replicas of all releases must agree on
// their result, so a new check belongs in Copy.checkAlive.
func checkAlive(id Identity, u *pontoonpb.AuthUser, wasDeleted func(string) bool) error {
	switch {
	case id.User == "":
		return rpctypes.ErrGRPCUserEmpty
	case rejectsCertificate(id, u, wasDeleted):
		return rpctypes.ErrGRPCPermissionDenied
	case id.Since == Certified:
		return nil
	case u == nil, id.Since < u.GetSince():
		return rpctypes.ErrGRPCAuthOldRevision
	}
	return nil
}

// checkRoot returns why a user, which may be nil, does not have role root.
func checkRoot(u *pontoonpb.AuthUser) error {
	if u == nil {
		return rpctypes.ErrGRPCUserNotFound
	}
	if !hasRoot(u) {
		return rpctypes.ErrGRPCPermissionDenied
	}
	return nil
}

// With returns a copy that has the changes of d, which the State gave for this copy's version or an earlier
// one. If the copy is at least as new as d, it is returned itself.
func (c *Copy) With(d *pontoonpb.AuthDelta) *Copy {
	if d == nil || c != nil && d.GetState().GetVersion() <= c.Version() {
		return c
	}
	next := &Copy{state: d.GetState(), users: map[string]*user{}, roles: &roles{}}
	if c != nil && !d.GetWhole() {
		next.users, next.roles, next.tenants, next.deleted = maps.Clone(c.users), c.roles, c.tenants, c.deleted
		next.retired = c.retired
	}
	next.retired = next.retired.with(d)
	if d.GetDeletedNames() != nil {
		next.deleted = indexDeleted(d.GetDeletedNames())
	}
	for _, name := range d.GetDeletedUsers() {
		delete(next.users, name)
	}
	for _, u := range d.GetUsers() {
		next.users[u.GetName()] = &user{AuthUser: u, root: hasRoot(u), set: setName(u.GetRoles())}
	}
	for _, u := range next.users {
		next.namespaces = next.namespaces || len(u.GetNamespace()) > 0
	}
	next.roles, next.tenants = next.roles.with(d), tenantsWith(next.tenants, d)
	return next
}

// setName returns a name for a set of roles that no other set has. It mostly is that of the only role.
func setName(roles []string) string {
	if len(roles) == 1 && !strings.HasPrefix(roles[0], "\x00") {
		return roles[0]
	}
	b := []byte{0}
	for _, r := range roles {
		b = append(strconv.AppendInt(b, int64(len(r)), 10), ':')
		b = append(b, r...)
	}
	return string(b)
}

// roles are the roles of a copy, and what was compiled from them. Copies share it until a role changes.
type roles struct {
	byName map[string]*pontoonpb.AuthRole // never modified
	sets   sync.Map                       // setName → *access: those that were used

	mu   sync.Mutex // one set is compiled at a time
	size int        // guarded by mu: weight of sets

	cut    sync.Once
	bounds [][]byte // once cut: see Cover
}

// with returns the roles after a change. Sets without a changed role stay compiled.
func (r *roles) with(d *pontoonpb.AuthDelta) *roles {
	if len(d.GetRoles())+len(d.GetDeletedRoles()) == 0 {
		return r
	}
	next := &roles{byName: maps.Clone(r.byName)}
	if next.byName == nil {
		next.byName = map[string]*pontoonpb.AuthRole{}
	}
	changed := map[string]bool{}
	for _, name := range d.GetDeletedRoles() {
		changed[name] = true
		delete(next.byName, name)
	}
	for _, role := range d.GetRoles() {
		changed[role.GetName()] = true
		next.byName[role.GetName()] = role
	}
	r.sets.Range(func(set, a any) bool {
		if !slices.ContainsFunc(a.(*access).roles, func(name string) bool { return changed[name] }) {
			next.keep(set, a.(*access))
		}
		return true
	})
	return next
}

// access returns what a user's roles may do.
func (r *roles) access(u *user) *access {
	if a, ok := r.sets.Load(u.set); ok {
		return a.(*access)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if a, ok := r.sets.Load(u.set); ok {
		return a.(*access)
	}
	a := compile(u.GetRoles(), r.byName)
	r.keep(u.set, a)
	return a
}

// keep remembers a compiled set. If there are too many, all others are compiled again when they are needed.
func (r *roles) keep(set any, a *access) {
	n := a.weight()
	if r.size+n > accessMax {
		r.sets.Clear()
		r.size = 0
	}
	r.size += n
	r.sets.Store(set, a)
}
