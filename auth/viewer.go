package auth

import (
	"slices"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// ViewerRole is the built-in role that may read the cluster's status and plans, but no keys. Like root, it is
// granted without being added, and is not listed.
//
// A stored role of this name, from etcd or an earlier release, shadows the built-in one, so that its users
// gain nothing by an upgrade or import. Deleting a stored role also revokes it from all users.
const ViewerRole = "pontoon:viewer"

// IsViewer reports whether a client is a user with the built-in role ViewerRole.
func (c *Copy) IsViewer(id Identity) bool {
	u := c.User(id.User)
	return c.checkAlive(id, u) == nil && slices.Contains(u.GetRoles(), ViewerRole) && c.Role(ViewerRole) == nil
}

// GrantsViewer reports whether a command grants the built-in role ViewerRole, which earlier releases reject.
func (s *State) GrantsViewer(c *pontoonpb.AuthCommand) bool {
	var r pb.AuthUserGrantRoleRequest
	return c.GetMethod() == "UserGrantRole" && proto.Unmarshal(c.GetRequest(), &r) == nil &&
		r.GetRole() == ViewerRole && s.roles[ViewerRole] == nil
}
