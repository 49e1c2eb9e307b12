package placement

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/internal/directory"
	"github.com/pontoon-kv/pontoon/placement/inventory"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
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

// TestUnstartedHolderIsReplaced: node 3 has replicas from a bootstrap or a restore, but never starts.
func TestUnstartedHolderIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first := catalog.Bootstrap{
			Nodes: []catalog.Node{{ID: 1, DiskID: 1}, {ID: 2, DiskID: 2}, {ID: 3}, {ID: 4, DiskID: 4}},
			Ranges: []*ids.Descriptor{{
				ID: 3, Generation: 1, Span: ids.UserSpace,
				Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 1}, {Node: 2, Replica: 2}, {Node: 3, Replica: 3}},
			}},
		}
		s := &Service{cfg: withDeps(Config{Node: 1, Clock: clock.NewVirtual(1, time.Hour)}), log: zap.NewNop()}
		s.cfg.Balance = balancer.Settings{Replicas: 3, RepairAfter: time.Minute}
		s.mu.catalog = catalog.New(first)
		s.reports.forget()
		s.warmedUp()
		for _, want := range []int{0, 0, 1} {
			now, led := s.cfg.Clock.Now(), []*pontoonpb.RangeReport{{RangeId: 3, Generation: 1}}
			s.reports.take(now, &pontoonpb.NodeReport{Node: 1, Whole: true, Ranges: led})
			s.reports.take(now, &pontoonpb.NodeReport{Node: 2, Whole: true})
			s.reports.take(now, &pontoonpb.NodeReport{Node: 4, Whole: true})
			if steps := balancer.MakePlan(s.cluster()).Steps; len(steps) != want {
				t.Errorf("at %v: planned %v, want %d steps", now, steps, want)
			}
			time.Sleep(40 * time.Second)
		}
	})
}

func TestFailureIsNotInherited(t *testing.T) {
	var s reports
	s.forget()
	s.take(0, &pontoonpb.NodeReport{Node: 1, Whole: true, Failed: []*pontoonpb.FailedReplica{{RangeId: 3, Replica: 7, Stopped: true}}})
	for replica, want := range map[ids.ReplicaID]bool{7: true, 8: false} {
		d := &ids.Descriptor{ID: 3, Replicas: []ids.ReplicaDesc{{Node: 1, Replica: replica}}}
		c := &balancer.Cluster{Ranges: []balancer.Range{{Desc: d, CaughtUp: []ids.NodeID{1}}}}
		s.markFailed(c)
		if r := c.Ranges[0]; r.Failed.On(1) != want || (len(r.CaughtUp) == 0) != want {
			t.Errorf("replica %d: failed %v, caught up %v", replica, r.Failed, r.CaughtUp)
		}
	}
}
