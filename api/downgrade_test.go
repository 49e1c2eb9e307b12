package api

import (
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// TestDowngrade: no target is accepted, and the answer says what can be gone back to instead.
func TestDowngrade(t *testing.T) {
	c := newFakeCluster(t, 1)
	defer c.close()
	s := &maintenanceServer{svc: c.nodes[1].services}
	for _, tc := range []struct {
		action  pb.DowngradeRequest_DowngradeAction
		version string
		want    string // part of the error; empty: none
	}{
		{pb.DowngradeRequest_VALIDATE, "3.6", "invalid downgrade target version: no etcd 3.6 can read"},
		{pb.DowngradeRequest_ENABLE, "3.6.0", "restore a backup into a new cluster"},
		{pb.DowngradeRequest_VALIDATE, "3.6.x", rpctypes.ErrGRPCWrongDowngradeVersionFormat.Error()},
		{pb.DowngradeRequest_ENABLE, "", rpctypes.ErrGRPCWrongDowngradeVersionFormat.Error()},
		{pb.DowngradeRequest_CANCEL, "", ""},
		{7, "3.6", "unknown method"},
	} {
		r, err := s.Downgrade(t.Context(), &pb.DowngradeRequest{Action: tc.action, Version: tc.version})
		switch {
		case tc.want == "" && (err != nil || r.Version != "3.7.0" && r.Version != "3.7"):
			t.Errorf("%v: %v, %v", tc.action, r, err)
		case tc.want != "" && (err == nil || !strings.Contains(err.Error(), tc.want)):
			t.Errorf("%v %q: %v, want %q", tc.action, tc.version, err, tc.want)
		}
	}
}
