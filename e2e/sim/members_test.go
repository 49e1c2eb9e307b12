package sim

import (
	"errors"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// TestMembersOfTheCutOff: a node that is cut off does not return the members that it remembers as the current
// ones.
func TestMembersOfTheCutOff(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Nodes: 3})
		c.AwaitReady(20 * time.Second)
		s := c.Sequencer()
		lost, other := s%3+1, (s+1)%3+1
		c.Isolate(lost)
		if _, err := c.Node(other).Process().Cluster().MemberAdd(t.Context(), &pb.MemberAddRequest{PeerURLs: []string{"http://10.0.0.9:2380"}}); err != nil {
			t.Fatal(err)
		}
		list := func(linearizable bool) (int, error) {
			r, err := c.Node(lost).Process().Cluster().MemberList(t.Context(), &pb.MemberListRequest{Linearizable: linearizable})
			return len(r.GetMembers()), err
		}
		if n, err := list(true); !errors.Is(err, rpctypes.ErrGRPCTimeout) {
			t.Errorf("%d members of 4, and %v instead of a timeout", n, err)
		}
		if n, err := list(false); err != nil || n != 3 {
			t.Errorf("%d members as far as it knows, %v", n, err)
		}
		c.Reconnect(lost)
		if n, err := list(true); err != nil || n != 4 {
			t.Errorf("%d members in the end, %v", n, err)
		}
		c.Close()
	})
}
