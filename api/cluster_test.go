package api

import (
	"errors"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// A script may run again and repeat its changes. The error for a change that was made already differs from
// the one for an unknown member.
func TestPromoteAndUpdate(t *testing.T) {
	c := newFakeCluster(t, 1)
	defer c.close()
	s := &clusterServer{svc: c.nodes[1].services}
	for id, want := range map[uint64]error{1: rpctypes.ErrGRPCMemberNotLearner, 5: rpctypes.ErrGRPCMemberNotFound} {
		if _, err := s.MemberPromote(t.Context(), &pb.MemberPromoteRequest{ID: id}); !errors.Is(err, want) {
			t.Errorf("promote member %d: %v, want %v", id, err, want)
		}
	}
	update := func(id uint64, urls ...string) error {
		_, err := s.MemberUpdate(t.Context(), &pb.MemberUpdateRequest{ID: id, PeerURLs: urls})
		return err
	}
	if err := update(1, "http://one:3", "http://one:2"); err != nil {
		t.Errorf("update with the same URLs: %v", err)
	}
	if err := update(5, "http://one:2"); !errors.Is(err, rpctypes.ErrGRPCMemberNotFound) {
		t.Errorf("update of an unknown member: %v", err)
	}
	if err := update(1, "http://two:2"); err != nil {
		t.Errorf("update with other URLs: %v", err)
	}
	if err := update(1, "two"); !errors.Is(err, rpctypes.ErrGRPCMemberBadURLs) {
		t.Errorf("update with what is no URL: %v", err)
	}
}
