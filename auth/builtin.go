package auth

import (
	"slices"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// The built-in roles besides root. Like root, they are granted without being added, and are not listed.
//
// A stored role of the same name, from etcd or an earlier release, shadows the built-in one, so that its users
// gain nothing by an upgrade or import. Deleting a stored role also revokes it from all users.
const (
	// ViewerRole may read the cluster's status and plans, but no keys.
	ViewerRole = "pontoon:viewer"
	// OperatorRole is trusted with placement and availability, but not with values or users.
	OperatorRole = "pontoon:operator"
)

// IsBuiltIn reports whether a role is ViewerRole or OperatorRole.
func IsBuiltIn(role string) bool { return role == ViewerRole || role == OperatorRole }

// HasBuiltIn reports whether a client is a user with the given built-in role.
func (c *Copy) HasBuiltIn(id Identity, role string) bool {
	u := c.User(id.User)
	return c.checkAlive(id, u) == nil && slices.Contains(u.GetRoles(), role) && c.Role(role) == nil
}

// GrantsBuiltIn reports whether a command grants the given built-in role, which earlier releases reject.
func (s *State) GrantsBuiltIn(c *pontoonpb.AuthCommand, role string) bool {
	var r pb.AuthUserGrantRoleRequest
	return c.GetMethod() == "UserGrantRole" && proto.Unmarshal(c.GetRequest(), &r) == nil &&
		r.GetRole() == role && s.roles[role] == nil
}
