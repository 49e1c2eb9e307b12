package etcdwal

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/protoscan"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/membershippb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// Request returns the request in an entry. It is empty for membership changes, no-ops and v2 requests, except
// for the one with which a member publishes its name: that is returned in its v3 form.
func Request(e *raftpb.Entry) (*pb.InternalRaftRequest, error) {
	r := &pb.InternalRaftRequest{}
	if e.GetType() != raftpb.EntryNormal {
		return r, nil
	}
	// Field 2 is the method of a v2 request, and is not used by v3 requests.
	v2, path, value := false, "", []byte(nil)
	protoscan.Fields(e.GetData(), func(field protowire.Number, _ uint64, b []byte) {
		switch field {
		case 2:
			v2 = true
		case 3:
			path = string(b)
		case 4:
			value = b
		}
	})
	if v2 {
		r.ClusterMemberAttrSet = published(path, value)
		return r, nil
	}
	if err := proto.Unmarshal(e.GetData(), r); err != nil {
		return nil, fmt.Errorf("%w: entry %d: %w", ErrCorrupt, e.GetIndex(), err)
	}
	return r, nil
}

func published(path string, value []byte) *membershippb.ClusterMemberAttrSetRequest {
	hex, ok := strings.CutSuffix(strings.TrimPrefix(path, "/0/members/"), "/attributes")
	id, err := strconv.ParseUint(hex, 16, 64)
	var attributes struct{ Name string }
	if !ok || err != nil || json.Unmarshal(value, &attributes) != nil {
		return nil
	}
	return &membershippb.ClusterMemberAttrSetRequest{
		Member_ID: id, MemberAttributes: &membershippb.Attributes{Name: attributes.Name},
	}
}

// Writes reports whether a request may change keys, leases, users or roles.
func Writes(r *pb.InternalRaftRequest) bool {
	method, _ := AuthChange(r)
	return method != "" || r.Put != nil || r.DeleteRange != nil || r.Txn != nil || r.Compaction != nil ||
		r.LeaseGrant != nil || r.LeaseRevoke != nil
}

// AuthChange returns the method of etcd's Auth service and its request, if r changes users or roles.
func AuthChange(r *pb.InternalRaftRequest) (method string, request proto.Message) {
	for method, request := range map[string]proto.Message{
		"AuthEnable": r.AuthEnable, "AuthDisable": r.AuthDisable, "UserAdd": r.AuthUserAdd,
		"UserDelete": r.AuthUserDelete, "UserChangePassword": r.AuthUserChangePassword,
		"UserGrantRole": r.AuthUserGrantRole, "UserRevokeRole": r.AuthUserRevokeRole, "RoleAdd": r.AuthRoleAdd,
		"RoleDelete": r.AuthRoleDelete, "RoleGrantPermission": r.AuthRoleGrantPermission,
		"RoleRevokePermission": r.AuthRoleRevokePermission,
	} {
		if request.ProtoReflect().IsValid() {
			return method, request
		}
	}
	return "", nil
}
