package etcdwal

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/protoscan"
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
	if v2, ok := AsV2(e); ok {
		r.ClusterMemberAttrSet = published(v2.Path, v2.Value)
		return r, nil
	}
	if err := proto.Unmarshal(e.GetData(), r); err != nil {
		return nil, fmt.Errorf("%w: entry %d: %w", ErrCorrupt, e.GetIndex(), err)
	}
	return r, nil
}

// V2Request is a request to the v2 store.
type V2Request struct {
	Method, Path   string
	Value          []byte
	Dir, Recursive bool
	// Conditional says that the request fails unless the key has a given value or index.
	Conditional bool
}

// AsV2 returns the v2 request in an entry, if it has one.
func AsV2(e *raftpb.Entry) (r V2Request, ok bool) {
	if e.GetType() != raftpb.EntryNormal {
		return r, false
	}
	protoscan.Fields(e.GetData(), func(field protowire.Number, n uint64, b []byte) {
		switch {
		case field == 2: // v3 requests do not use this field
			r.Method, ok = string(b), true
		case !ok:
		case field == 3:
			r.Path = string(b)
		case field == 4:
			r.Value = b
		case field == 5:
			r.Dir = n != 0
		case field == 6, field == 7:
			r.Conditional = r.Conditional || n != 0 || len(b) > 0
		case field == 12:
			r.Recursive = n != 0
		}
	})
	return r, ok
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
