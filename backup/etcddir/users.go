package etcddir

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// errAmbiguous means that an entry's effect depends on the etcd release that wrote it.
var errAmbiguous = errors.New("its result depends on the etcd release")

func ambiguous(what string) error { return fmt.Errorf("%s: %w", what, errAmbiguous) }

// SaveUsers returns users and roles in the form of etcd's database.
func SaveUsers(c *auth.Copy) (out etcdfile.Auth, err error) {
	out.Enabled, out.Revision, out.Tenants, out.DeletedNames = c.Enabled(), c.Revision(), c.Tenants(), c.DeletedNames()
	out.Retired = c.Retired()
	for _, m := range c.Users() {
		r, err := appendRecord(nil, m.GetName(), auth.UserToEtcd(m))
		switch {
		case err != nil:
			return out, err
		case len(m.GetNamespace()) > 0:
			out.Namespaced = append(out.Namespaced, etcdfile.NamespacedUser{User: r[0], Namespace: m.GetNamespace()})
		default:
			out.Users = append(out.Users, r[0])
		}
	}
	for _, m := range c.Roles() {
		if out.Roles, err = appendRecord(out.Roles, m.GetName(), auth.RoleToEtcd(m)); err != nil {
			return out, err
		}
	}
	return out, nil
}

func appendRecord(to []etcdfile.Record, name string, m proto.Message) ([]etcdfile.Record, error) {
	value, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	return append(to, etcdfile.Record{Key: []byte(name), Value: value}), err
}

// LoadUsers is the reverse of SaveUsers. It returns nil if there are no users or roles.
func LoadUsers(saved etcdfile.Auth) (*auth.State, error) {
	if saved.IsZero() {
		return nil, nil
	}
	namespaces := map[string][]byte{}
	saved.Users = slices.Clip(saved.Users)
	for _, u := range saved.Namespaced {
		saved.Users, namespaces[string(u.User.Key)] = append(saved.Users, u.User), u.Namespace
	}
	users, roles, err := parseUsers(saved)
	if err != nil {
		return nil, err
	}
	state, err := auth.FromEtcd(saved.Enabled, saved.Revision, users, roles)
	if err != nil {
		return nil, err
	}
	if err := state.RestoreNamespaces(namespaces); err != nil {
		return nil, err
	}
	state.RestoreDeletedNames(saved.DeletedNames)
	if err := state.RestoreTenants(saved.Tenants); err != nil {
		return nil, err
	}
	return state, state.RestoreRetired(saved.Retired)
}

func parseUsers(saved etcdfile.Auth) (users []*authpb.User, roles []*authpb.Role, err error) {
	for _, r := range saved.Users {
		m := &authpb.User{}
		if proto.Unmarshal(r.Value, m) != nil || string(m.GetName()) != string(r.Key) {
			return nil, nil, fmt.Errorf("user %.100q is corrupt", r.Key)
		}
		users = append(users, m)
	}
	for _, r := range saved.Roles {
		m := &authpb.Role{}
		if proto.Unmarshal(r.Value, m) != nil || string(m.GetName()) != string(r.Key) {
			return nil, nil, fmt.Errorf("role %.100q is corrupt", r.Key)
		}
		roles = append(roles, m)
	}
	return users, roles, nil
}

// users are the users and roles during a replay. etcd checks permissions when it applies an entry, so the log
// also has requests that were denied.
type users struct {
	state *auth.State
	copy  *auth.Copy
	// roles are in etcd's form, which may have a key range twice. state merges those.
	roles map[string]*authpb.Role
	// reordered has the roles in which permissions with the same key may be in another order than in etcd.
	reordered map[string]bool
	// lenient is set if this etcd grants permissions for empty key ranges; see wasLenient.
	lenient bool
}

func newUsers(saved etcdfile.Auth) (u users, err error) {
	list, roles, err := parseUsers(saved)
	if err != nil {
		return u, err
	}
	u.roles, u.reordered = map[string]*authpb.Role{}, map[string]bool{}
	for _, r := range roles {
		u.roles[string(r.Name)] = r
	}
	return u, u.reset(saved.Enabled, saved.Revision, list)
}

// reset builds the state from users and u.roles.
func (u *users) reset(enabled bool, revision uint64, list []*authpb.User) (err error) {
	if u.state, err = auth.FromEtcd(enabled, revision, list, slices.Collect(maps.Values(u.roles))); err == nil {
		u.copy = (*auth.Copy)(nil).With(u.state.Since(0, false))
	}
	return err
}

// behind reports whether etcd had counted more changes of users and roles than the replay when it logged a request.
// The replay would then execute requests that etcd has rejected for their outdated auth revision.
func (u *users) behind(h *pb.RequestHeader) bool {
	return u.copy.Enabled() && h.GetAuthRevision() > u.copy.Revision()
}

func identity(h *pb.RequestHeader) auth.Identity {
	return auth.Identity{User: h.GetUsername(), Since: auth.Certified}
}

// change applies a change of users or roles. older says that the release is before 3.7.
func (u *users) change(method string, request proto.Message, older bool) error {
	if grant, ok := request.(*pb.AuthRoleGrantPermissionRequest); ok {
		return u.grant(grant, older)
	}
	data, err := proto.Marshal(request)
	if err != nil {
		return err
	}
	result, _ := u.state.Apply(&pontoonpb.AuthCommand{
		Caller: &pontoonpb.AuthCaller{Internal: true}, Method: method, Request: data, TokenKey: auth.NewTokenKey(),
	})
	// etcd 3.4 logs passwords in the clear, and each member salts them for itself.
	plain, ok := request.(passwordRequest)
	if ok && plain.GetPassword() != "" && status.Code(result.Err) == codes.InvalidArgument {
		return ambiguous("it has a password that is not hashed")
	}
	if result.Err == nil {
		u.track(request)
	}
	u.copy = u.copy.With(u.state.Since(u.copy.Version(), true))
	return nil
}

// needs are the permissions for a request: those that every release checks, and those that only some do.
type needs struct{ always, some []auth.Need }

// may reports whether a request passes etcd's checks of some permissions, and whether that is certain. older says
// that the release is before 3.7.
func (u *users) may(h *pb.RequestHeader, needs []auth.Need, older bool) (ok, certain bool) {
	if len(needs) > 0 && (h.GetAuthRevision() < u.copy.Revision() || u.copy.Check(identity(h), needs...) != nil) {
		return false, true
	}
	certain = true
	for _, n := range needs {
		if !isEmpty(n.Key, n.End) || u.copy.CheckRoot(identity(h)) == nil {
			continue
		}
		switch found, ties := u.findsEmpty(h.GetUsername(), n); {
		case ties && older:
			certain = false
		case !found:
			return false, true
		}
	}
	return true, certain
}

// permitted reports whether etcd has executed a put, delete, transaction or lease revocation.
func (s *store) permitted(r *pb.InternalRaftRequest) (bool, error) {
	if !s.users.copy.Enabled() {
		return true, nil
	}
	n, older := &needs{}, before(s.release, "3.7")
	switch {
	case r.Put != nil:
		n.always = append(s.putExtras(r.Put), auth.Need{Write: true, Key: r.Put.Key})
	case r.DeleteRange != nil:
		n.always = deleteNeeds(r.DeleteRange)
	case r.Txn != nil && older:
		s.txnNeeds(r.Txn, &n.always, &n.some)
	case r.Txn != nil:
		s.txnNeeds(r.Txn, &n.always, &n.always)
	case r.LeaseRevoke != nil && s.users.copy.CheckRoot(identity(r.Header)) != nil:
		n.always = s.leaseNeeds(r.LeaseRevoke.ID)
	case r.LeaseRevoke != nil && before(s.release, "3.6"):
		n.some = s.leaseNeeds(r.LeaseRevoke.ID) // newer releases exempt root from the check of the auth revision
	}
	ok, certain := s.users.may(r.Header, n.always, older)
	okSome, certainSome := s.users.may(r.Header, n.some, older)
	switch txn := asTxn(r); {
	case !ok:
		return false, nil
	case certain && okSome && certainSome:
		return true, nil
	case txn != nil && !s.changes(s.choose(txn, nil)):
		return false, nil // either way, nothing changes
	case okSome:
		return false, ambiguous("it needs a permission for an empty key range")
	}
	return false, ambiguous("it lacks a permission for a lease or a nested request")
}

func (s *store) txnNeeds(t *pb.TxnRequest, always, some *[]auth.Need) {
	for _, c := range t.Compare {
		*always = append(*always, auth.Need{Key: c.Key, End: c.RangeEnd})
	}
	for _, op := range branches(t) {
		switch op := op.Request.(type) {
		case *pb.RequestOp_RequestRange:
			*always = append(*always, auth.Need{Key: op.RequestRange.Key, End: op.RequestRange.RangeEnd})
		case *pb.RequestOp_RequestPut:
			*always = append(*always, auth.Need{Write: true, Key: op.RequestPut.Key})
			*some = append(*some, s.putExtras(op.RequestPut)...)
		case *pb.RequestOp_RequestDeleteRange:
			*always = append(*always, deleteNeeds(op.RequestDeleteRange)...)
		case *pb.RequestOp_RequestTxn:
			s.txnNeeds(op.RequestTxn, some, some)
		}
	}
}

// putExtras returns what a put needs besides write access to its key.
func (s *store) putExtras(p *pb.PutRequest) []auth.Need {
	n := s.leaseNeeds(p.Lease)
	if p.PrevKv {
		n = append(n, auth.Need{Key: p.Key})
	}
	return n
}

func deleteNeeds(d *pb.DeleteRangeRequest) []auth.Need {
	n := []auth.Need{{Write: true, Key: d.Key, End: d.RangeEnd}}
	if d.PrevKv {
		n = append(n, auth.Need{Key: d.Key, End: d.RangeEnd})
	}
	return n
}

func (s *store) leaseNeeds(id int64) (n []auth.Need) {
	for _, v := range s.attached(id) {
		n = append(n, auth.Need{Write: true, Key: v.Key})
	}
	return n
}

// passwordRequest is a request that may have a plaintext password.
type passwordRequest interface{ GetPassword() string }

var (
	_ passwordRequest = (*pb.AuthUserAddRequest)(nil)
	_ passwordRequest = (*pb.AuthUserChangePasswordRequest)(nil)
)
