package auth

import (
	"errors"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// A cluster can start with auth enabled. Each replica computes its initial state alone, so that state has nothing
// random: root exists, but has no password, and there is no token key. Every node proposes both with the command
// AuthInitialize before it serves clients, and the first proposal wins.
//
// The command needs no feature. Only nodes that know it can bootstrap such a cluster, and others can join only
// afterwards, when it changes nothing.

// ErrRootExists means that EnableInitially would have to overrule a root who has left auth disabled.
var ErrRootExists = errors.New("the user root exists, but auth is disabled")

// EnableInitially adds root to the initial state of a cluster, in which auth is disabled, and enables it. s is nil
// if the cluster starts without users. Otherwise it is modified and returned.
func (s *State) EnableInitially() (*State, error) {
	if s == nil {
		s = NewState()
	}
	if s.users[rootName] != nil {
		return nil, ErrRootExists
	}
	s.state = proto.CloneOf(s.state)
	s.state.Enabled = true
	// The versions begin as they do after FromEtcd.
	s.state.Version = 1
	s.state.Fence = 1
	s.journal.start = 1
	root := &pontoonpb.AuthUser{Name: rootName, Roles: []string{rootName}, Changed: 1}
	s.users[rootName] = root
	s.size += userWeight(root)
	return s, nil
}

// NeedsRootPassword reports whether the cluster has started with auth enabled, and waits for AuthInitialize.
func (c *Copy) NeedsRootPassword() bool { return isUninitialized(c.User(rootName)) }

// isUninitialized recognizes the root of EnableInitially. Any other user has the revision at which it got its password.
func isUninitialized(root *pontoonpb.AuthUser) bool { return root != nil && root.GetSince() == 0 }

// initialize plans AuthInitialize. A proposal may be applied long after its node has read the state, so it is judged
// here: a late one must not undo what root has changed since.
func (s *State) initialize(r *pb.AuthUserChangePasswordRequest, tokenKey []byte) (*edit, error) {
	if !isUninitialized(s.users[rootName]) {
		return nil, nil
	}
	if len(tokenKey) < tokenKeySize {
		return nil, errShortTokenKey
	}
	e, err := s.userPassword(&pb.AuthUserChangePasswordRequest{Name: rootName, HashedPassword: r.GetHashedPassword()})
	if err != nil {
		return nil, err
	}
	e.state = func(next *pontoonpb.AuthState) { next.TokenKey = tokenKey }
	return e, nil
}
