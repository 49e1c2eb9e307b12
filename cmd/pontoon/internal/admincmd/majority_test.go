package admincmd

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestMajorityWhileVotersChange: node 5 replaces node 4, and nodes 3 and 4 are down. Of the new voters three
// answer, but of the old ones only two of four.
func TestMajorityWhileVotersChange(t *testing.T) {
	d := &pontoonpb.Descriptor{Id: 7}
	for _, node := range []uint64{1, 2, 3, 4, 5} {
		d.Replicas = append(d.Replicas, &pontoonpb.ReplicaDescriptor{Node: node, Replica: node, Leaving: node == 4})
	}
	r := &pontoonpb.RangeInfo{Range: d}
	for _, node := range []uint64{1, 2, 3, 5} {
		r.Replicas = append(r.Replicas, &pontoonpb.ReplicaStatus{Node: node, Replica: node})
	}
	if !hasMajority(r) {
		t.Error("no majority with four of five replicas")
	}
	if hasMajority(r, 3) {
		t.Error("a majority with two of the four old voters")
	}
}
