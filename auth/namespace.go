package auth

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A user's namespace is a prefix that package api adds to the user's keys. State keeps these invariants:
//
//   - Any two namespaces are equal or disjoint, so that no tenant contains another.
//   - No user with a namespace has a role that sees the whole cluster.
//   - Namespaces exist only while auth is on. Without it clients are anonymous, and tenants would share their keys.

// namespaceMax is the length of the longest namespace, which limits how much translation can enlarge a request. Like
// sizeMax, it must be the same on all replicas.
const namespaceMax = 128

// clusterWide reports whether a role sees the whole cluster. A stored role named OperatorRole is an ordinary one, as it is
// for the replicas of 0.8.0.
func (s *State) clusterWide(role string) bool {
	isOperator := role == OperatorRole && s.roles[role] == nil
	return role == rootName || role == ViewerRole || isOperator
}

func (s *State) namespaceSet(r *pontoonpb.NamespaceSetRequest, start *pontoonpb.TenantStart) (*edit, error) {
	if err := s.checkNamespace(r.GetUser(), r.GetPrefix()); err != nil {
		return nil, err
	}
	e := s.changeNamespace(s.users[r.GetUser()], r.GetPrefix())
	if e == nil {
		e = &edit{names: []string{r.GetUser(), quoteKey(r.GetPrefix())}}
	}
	var err error
	if s.release == CurrentRelease {
		err = s.join(e, r, start)
	} else {
		err = s.legacyJoin(e, r.GetUser(), r.GetPrefix(), start)
	}
	if err != nil || r.GetPreview() || len(e.users)+len(e.tenants) == 0 {
		return nil, err
	}
	return e, nil
}

func (s *State) namespaceRemove(r *pontoonpb.NamespaceRemoveRequest) (*edit, error) {
	u, t := s.users[r.GetUser()], s.memberOf(r.GetUser())
	if u == nil && t == nil {
		return nil, rpctypes.ErrGRPCUserNotFound
	}
	e := &edit{names: []string{r.GetUser()}}
	if u != nil {
		e = s.changeNamespace(u, nil)
	}
	if t != nil {
		e.tenants = append(e.tenants, withoutMember(t, r.GetUser()))
	}
	return e, nil
}

// changeNamespace revokes the user's tokens, and moves the fence so that no request takes effect in the old namespace.
func (s *State) changeNamespace(old *pontoonpb.AuthUser, prefix []byte) *edit {
	if bytes.Equal(old.GetNamespace(), prefix) {
		return nil
	}
	u := withRoles(old, old.GetRoles())
	u.Namespace, u.Since = prefix, s.nextRevision()
	return &edit{users: []*pontoonpb.AuthUser{u}, takes: true, names: []string{u.GetName(), quoteKey(prefix)}}
}

func (s *State) checkPrefix(prefix []byte) error {
	switch {
	case len(prefix) == 0 || len(prefix) > namespaceMax:
		return status.Errorf(codes.InvalidArgument, "pontoon: invalid namespace of %d bytes: expected 1 to %d", len(prefix), namespaceMax)
	case !s.Enabled():
		return status.Error(codes.FailedPrecondition, "pontoon: tenants require authentication: first run "+
			"`etcdctl user add root`, `etcdctl user grant-role root root` and `etcdctl auth enable`, and then pass --user root")
	}
	return nil
}

// checkNamespace returns why a user cannot have a namespace, or nil.
func (s *State) checkNamespace(user string, prefix []byte) error {
	u := s.users[user]
	if u == nil {
		return rpctypes.ErrGRPCUserNotFound
	}
	if err := s.checkPrefix(prefix); err != nil {
		return err
	}
	if i := slices.IndexFunc(u.GetRoles(), s.clusterWide); i >= 0 {
		return status.Errorf(codes.FailedPrecondition, "pontoon: user %q cannot have a namespace, because it has role %s: "+
			"use another user, or revoke the role", cut(user, textMax), u.GetRoles()[i])
	}
	other := s.firstNamespaced(func(other *pontoonpb.AuthUser) bool {
		return other != u && nested(prefix, other.GetNamespace())
	})
	if other != nil {
		return status.Errorf(codes.FailedPrecondition, "pontoon: namespace %s overlaps namespace %s of user %q: "+
			"choose the same prefix or a disjoint one", quoteKey(prefix), quoteKey(other.GetNamespace()), cut(other.GetName(), textMax))
	}
	return nil
}

// nested reports whether one prefix is a proper prefix of the other.
func nested(a, b []byte) bool { return bytes.HasPrefix(a, b) != bytes.HasPrefix(b, a) }

func quoteKey(key []byte) string { return strconv.Quote(cut(string(key), keyMax)) }

// firstNamespaced returns the first user by name that has a namespace and matches, or nil.
func (s *State) firstNamespaced(match func(*pontoonpb.AuthUser) bool) (first *pontoonpb.AuthUser) {
	for name, u := range s.users {
		if len(u.GetNamespace()) > 0 && (first == nil || name < first.GetName()) && match(u) {
			first = u
		}
	}
	return first
}

// RestoreNamespaces sets namespaces, by user name, in a state that FromEtcd has just returned. After an error, the state
// must be discarded.
func (s *State) RestoreNamespaces(prefixes map[string][]byte) error {
	for _, user := range slices.Sorted(maps.Keys(prefixes)) {
		if err := s.checkNamespace(user, prefixes[user]); err != nil {
			return fmt.Errorf("failed to restore the namespace of user %q: %w", cut(user, textMax), err)
		}
		s.users[user].Namespace = prefixes[user]
		s.size += len(prefixes[user])
	}
	return nil
}
