package etcddir

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/etcdwal"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/pkg/v3/adt"
	"google.golang.org/protobuf/proto"
)

// grant grants a permission by etcd's rules, which differ from Pontoon's: etcd replaces only the first permission
// that starts at the same key. It adds a duplicate of any other, and the role may then do what either allows.
func (u *users) grant(r *pb.AuthRoleGrantPermissionRequest, older bool) error {
	role, p := u.roles[r.Name], r.Perm
	if role == nil || p == nil || isEmpty(p.Key, p.RangeEnd) && !u.lenient {
		return nil
	}
	if older && u.reordered[r.Name] && dependsOnOrder(role, p) {
		return ambiguous("it narrows one of several permissions at the same key")
	}
	byKey := func(a, b *authpb.Permission) int { return bytes.Compare(a.Key, b.Key) }
	if i, found := slices.BinarySearchFunc(role.KeyPermission, p, byKey); found &&
		bytes.Equal(role.KeyPermission[i].RangeEnd, p.RangeEnd) {
		role.KeyPermission[i] = p
	} else {
		role.KeyPermission = append(role.KeyPermission, p)
		// etcd's sort is unstable except for short lists, and its result depends on the Go release that built etcd.
		slices.SortFunc(role.KeyPermission, byKey)
		u.reordered[r.Name] = u.reordered[r.Name] || len(role.KeyPermission) > stableSortMax
	}
	var list []*authpb.User
	for _, m := range u.copy.Users() {
		list = append(list, auth.UserToEtcd(m))
	}
	return u.reset(u.copy.Enabled(), u.copy.Revision()+1, list)
}

// stableSortMax is the length up to which Go sorts by insertion.
const stableSortMax = 12

// dependsOnOrder reports whether a grant's effect depends on the order of the permissions at its key: it revokes access
// only if its range comes first.
func dependsOnOrder(role *authpb.Role, p *authpb.Permission) bool {
	atKey, narrows := 0, false
	for _, old := range role.KeyPermission {
		if bytes.Equal(old.Key, p.Key) {
			atKey++
			narrows = narrows || bytes.Equal(old.RangeEnd, p.RangeEnd) && old.PermType != p.PermType
		}
	}
	return atKey > 1 && narrows && p.PermType != authpb.Permission_READWRITE
}

// track applies to u.roles a change that has succeeded in u.state.
func (u *users) track(request proto.Message) {
	switch r := request.(type) {
	case *pb.AuthRoleAddRequest:
		u.roles[r.Name] = &authpb.Role{Name: []byte(r.Name)}
	case *pb.AuthRoleDeleteRequest:
		delete(u.roles, r.Role)
	case *pb.AuthRoleRevokePermissionRequest:
		role := u.roles[r.Role]
		role.KeyPermission = slices.DeleteFunc(role.KeyPermission, func(p *authpb.Permission) bool {
			return bytes.Equal(p.Key, r.Key) && bytes.Equal(p.RangeEnd, r.RangeEnd)
		})
	}
}

// isEmpty reports whether a key range has no start, or does not end after its start.
func isEmpty(key, end []byte) bool { return len(key) == 0 || len(end) > 0 && !span{key, end}.has(key) }

// findsEmpty reports whether etcd finds a user's permission for an empty range. Its search of the interval tree
// skips subtrees then, so the result depends on the shape of the tree. ties says that the shape matters, and that
// two permissions start at the same key, which releases before 3.7 may order differently.
func (u *users) findsEmpty(user string, n auth.Need) (found, ties bool) {
	kind := authpb.Permission_READ
	if n.Write {
		kind = authpb.Permission_WRITE
	}
	tree, starts, skips := adt.NewIntervalTree(), map[string]bool{}, false
	for _, role := range u.copy.User(user).GetRoles() {
		for _, p := range u.roles[role].GetKeyPermission() {
			if p.PermType != kind && p.PermType != authpb.Permission_READWRITE {
				continue
			}
			ties, starts[string(p.Key)] = ties || starts[string(p.Key)], true
			skips = skips || bytes.Compare(n.End, p.Key) <= 0 && bytes.Compare(p.Key, n.Key) <= 0 && !span{p.Key, p.RangeEnd}.has(n.Key)
			switch string(p.RangeEnd) {
			case "":
				tree.Insert(adt.NewBytesAffinePoint(p.Key), nil)
			case "\x00":
				tree.Insert(adt.NewBytesAffineInterval(p.Key, nil), nil)
			default:
				tree.Insert(adt.NewBytesAffineInterval(p.Key, p.RangeEnd), nil)
			}
		}
	}
	return tree.Contains(adt.NewBytesAffineInterval(n.Key, n.End)), ties && skips
}

// inFlightMax is the assumed limit of requests that are logged before an earlier one takes effect.
const inFlightMax = 32

// wasLenient reports whether an etcd 3.4 or 3.5 has granted permissions for empty ranges, as the early patch
// releases of both do. Such a grant allows nothing, but it raises the auth revision, and so makes etcd reject the
// writes that were in flight.
//
// The files do not name the patch release. But each request carries the auth revision at which etcd received it, so
// the requests after the grant show whether it was counted.
func wasLenient(saved etcdfile.Auth, requests []*pb.InternalRaftRequest) (bool, error) {
	strict, err := newUsers(saved)
	if err != nil {
		return false, err
	}
	doubt, later, writes := false, 0, false
	for _, r := range requests {
		if doubt && strict.behind(r.Header) {
			return true, nil
		}
		if doubt && strict.copy.Enabled() && r.Header.GetAuthRevision() == strict.copy.Revision() {
			later, writes = later+1, writes || asTxn(r) != nil || r.LeaseRevoke != nil
		}
		method, request := etcdwal.AuthChange(r)
		if method == "" || strict.copy.CheckRoot(identity(r.Header)) != nil {
			continue
		}
		g := r.AuthRoleGrantPermission
		doubt = doubt || g.GetPerm() != nil && strict.roles[g.Name] != nil && isEmpty(g.Perm.Key, g.Perm.RangeEnd)
		if err := strict.change(method, request, true); err != nil {
			return false, fmt.Errorf("failed to apply %s from the WAL: %w", method, err)
		}
	}
	if writes && later <= inFlightMax {
		return false, ambiguous("the WAL ends with a grant for an empty key range")
	}
	return false, nil
}
