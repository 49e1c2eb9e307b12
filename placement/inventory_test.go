package placement

import (
	"math/rand/v2"
	"testing"

	"github.com/pontoon-kv/pontoon/placement/internal/directory"
	"github.com/pontoon-kv/pontoon/placement/inventory"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// TestListingFollowsDirectory compares a node's listing with a scan, while ranges move and absorb each other.
func TestListingFollowsDirectory(t *testing.T) {
	rng, dir := rand.New(rand.NewPCG(1, 2)), directory.New()
	for generation := range ids.Generation(500) {
		start := byte(rng.IntN(20))
		d := &ids.Descriptor{
			ID: ids.RangeID(3 + start), Generation: generation,
			Span: ids.Span{Start: []byte{start}, End: []byte{start + 1 + byte(rng.IntN(3))}},
		}
		for i, node := range rng.Perm(4)[:2] {
			d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: ids.NodeID(node + 1), Replica: ids.ReplicaID(i + 1), Learner: i == 1})
		}
		before := dir.Snapshot()
		dir.Update(d)
		var digest inventory.Digest
		want := &pontoonpb.ReplicaListing{}
		for _, d := range before.All() {
			if r, ok := d.On(2); ok {
				digest.Add(d.ID, d.Generation)
				want.Ranges, want.Generations = append(want.Ranges, uint64(d.ID)), append(want.Generations, uint64(d.Generation))
				want.Voters = append(want.Voters, uint64(b2i(!r.Learner)))
			}
		}
		if got := listReplicas(before, 2, digest+1); !proto.Equal(got, want) {
			t.Fatalf("generation %d: got %v, want %v", generation, got, want)
		}
		if got := listReplicas(before, 2, digest); !got.Same || len(got.Ranges) > 0 {
			t.Fatalf("generation %d: got %v for the right digest", generation, got)
		}
	}
}
