package etcddir

import (
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// errAmbiguous says that only the etcd that wrote an entry can apply it.
var errAmbiguous = errors.New("its result depends on the etcd release")

// SaveUsers returns users and roles in the form of etcd's database.
func SaveUsers(c *auth.Copy) (out etcdfile.Auth, err error) {
	out.Enabled, out.Revision = c.Enabled(), c.Revision()
	for _, m := range c.Users() {
		if out.Users, err = appendRecord(out.Users, m.GetName(), auth.UserToEtcd(m)); err != nil {
			return out, err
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
	var users []*authpb.User
	for _, r := range saved.Users {
		m := &authpb.User{}
		if proto.Unmarshal(r.Value, m) != nil || string(m.GetName()) != string(r.Key) {
			return nil, fmt.Errorf("user %.100q is corrupt", r.Key)
		}
		users = append(users, m)
	}
	var roles []*authpb.Role
	for _, r := range saved.Roles {
		m := &authpb.Role{}
		if proto.Unmarshal(r.Value, m) != nil || string(m.GetName()) != string(r.Key) {
			return nil, fmt.Errorf("role %.100q is corrupt", r.Key)
		}
		roles = append(roles, m)
	}
	return auth.FromEtcd(saved.Enabled, saved.Revision, users, roles)
}

// users are the users and roles during a replay. etcd checks permissions when it applies an entry, so the log
// also has requests that were denied.
type users struct {
	state *auth.State
	copy  *auth.Copy
}

func newUsers(saved etcdfile.Auth) (u users, err error) {
	if u.state, err = LoadUsers(saved); err != nil {
		return u, err
	}
	if u.state == nil {
		u.state = auth.NewState()
	}
	u.copy = u.copy.With(u.state.Since(0, false))
	return u, nil
}

func identity(h *pb.RequestHeader) auth.Identity {
	return auth.Identity{User: h.GetUsername(), Since: auth.Certified}
}

// change applies a change of users or roles.
func (u *users) change(method string, request proto.Message) error {
	data, err := proto.Marshal(request)
	if err != nil {
		return err
	}
	result, _ := u.state.Apply(&pontoonpb.AuthCommand{
		Caller: &pontoonpb.AuthCaller{Internal: true}, Method: method, Request: data, TokenKey: auth.NewTokenKey(),
	})
	// etcd 3.4 logs passwords in the clear, and each member salts them for itself.
	plain, ok := request.(interface{ GetPassword() string })
	if ok && plain.GetPassword() != "" && status.Code(result.Err) == codes.InvalidArgument {
		return errAmbiguous
	}
	u.copy = u.copy.With(u.state.Since(u.copy.Version(), true))
	return nil
}

// needs are the permissions for a request: those that every release checks, and those that only some do.
type needs struct{ always, some []auth.Need }

// permitted reports whether etcd has executed a request.
func (u *users) permitted(h *pb.RequestHeader, n *needs) (bool, error) {
	may := func(needs []auth.Need) bool {
		return len(needs) == 0 || h.GetAuthRevision() >= u.copy.Revision() && u.copy.Check(identity(h), needs...) == nil
	}
	switch {
	case !may(n.always):
		return false, nil
	case !may(n.some):
		return false, errAmbiguous
	}
	return true, nil
}

// permitted is users.permitted for a put, delete, transaction or lease revocation.
func (s *store) permitted(r *pb.InternalRaftRequest) (bool, error) {
	if !s.users.copy.Enabled() {
		return true, nil
	}
	n := &needs{}
	switch {
	case r.Put != nil:
		n.always = append(s.putExtras(r.Put), auth.Need{Write: true, Key: r.Put.Key})
	case r.DeleteRange != nil:
		n.always = deleteNeeds(r.DeleteRange)
	case r.Txn != nil:
		s.txnNeeds(r.Txn, &n.always, &n.some)
	case r.LeaseRevoke != nil && s.users.copy.CheckRoot(identity(r.Header)) == nil:
		n.some = s.leaseNeeds(r.LeaseRevoke.ID) // newer releases exempt root from the check of the auth revision
	case r.LeaseRevoke != nil:
		n.always = s.leaseNeeds(r.LeaseRevoke.ID)
	}
	return s.users.permitted(r.Header, n)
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
