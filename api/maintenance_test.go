package api

import (
	"errors"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// TestMoveLeaderErrors: only the leader may be asked, and only for a member.
func TestMoveLeaderErrors(t *testing.T) {
	c := newFakeCluster(t, 2)
	defer c.close()
	for _, tc := range []struct {
		at     ids.NodeID
		target uint64
		want   error
	}{{1, 1, nil}, {1, 5, rpctypes.ErrGRPCBadLeaderTransferee}, {2, 1, rpctypes.ErrGRPCNotLeader}} {
		s := &maintenanceServer{svc: c.nodes[tc.at].services}
		_, err := s.MoveLeader(t.Context(), &pb.MoveLeaderRequest{TargetID: tc.target})
		if !errors.Is(err, tc.want) {
			t.Errorf("node %d, to %d: %v, want %v", tc.at, tc.target, err, tc.want)
		}
	}
}
