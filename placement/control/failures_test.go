package control

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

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
		s := newService(Config{Node: 1, Clock: clock.NewVirtual(1, time.Hour)})
		s.cfg.Balance = balancer.Settings{Replicas: 3, RepairAfter: time.Minute}
		s.fake().catalog = catalog.New(first)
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
