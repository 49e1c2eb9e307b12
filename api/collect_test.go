package api

import (
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestPhysicalCompaction: history is removed before the answer.
func TestPhysicalCompaction(t *testing.T) {
	c := newFakeCluster(t, 1)
	defer c.close()
	c.nodes[1].put(t, "a", "1")
	for _, physical := range []bool{false, true} {
		rev := c.nodes[1].put(t, "a", "2")
		r := &pb.CompactionRequest{Revision: rev, Physical: physical}
		if _, err := c.nodes[1].services.KV().Compact(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		for id, n := range c.nodes {
			if physical != slices.Equal(n.collected, []ids.Revision{ids.Revision(rev)}) {
				t.Errorf("physical %v: node %d has removed the history of %v", physical, id, n.collected)
			}
		}
	}
}
