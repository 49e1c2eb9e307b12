package control

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/inventory"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// copying reports that a node leads range 3, and has sent some bytes of it to node 4. 0 means that it sends nothing.
func copying(s *reports, now time.Duration, leader, done uint64) {
	r := &pontoonpb.NodeReport{Node: leader, Whole: true, Ranges: []*pontoonpb.RangeReport{{RangeId: 3}}}
	if done > 0 {
		r.Snapshots = []*pontoonpb.SnapshotProgress{{RangeId: 3, To: 4, DoneBytes: done}}
	}
	s.take(now, r)
}

func TestCopyTimeoutsStartAtTheLastProgress(t *testing.T) {
	var s reports
	s.forget()
	for i, c := range []struct {
		done uint64
		idle time.Duration
	}{{100, 0}, {200, 0}, {200, 30 * time.Second}, {50, time.Minute}, {150, 90 * time.Second}, {250, 0}} {
		now := time.Hour + time.Duration(i)*30*time.Second
		copying(&s, now, 1, c.done)
		cluster := &balancer.Cluster{Now: now, Ranges: []balancer.Range{
			{Desc: &ids.Descriptor{ID: 3, Replicas: []ids.ReplicaDesc{{Node: 4, Learner: true}}}},
			{Desc: &ids.Descriptor{ID: 3, Replicas: []ids.ReplicaDesc{{Node: 4}}}, Failed: inventory.Failures{{Node: 4, For: now}, {Node: 5, For: now}}},
		}}
		s.markCopies(cluster)
		learner, missing := cluster.Ranges[0], cluster.Ranges[1].Failed
		if now-learner.ChangedAt != c.idle || missing[0].For != c.idle || missing[1].For != now {
			t.Errorf("report %d: the learner is idle for %v, want %v; missing voters: %+v", i, now-learner.ChangedAt, c.idle, missing)
		}
	}
}

// A voter's snapshot replaces its old data, so it must not lower the limit of its own range.
// A learner's takes its space permanently.
func TestSnapshotKeepsItsStagingSpace(t *testing.T) {
	const gib = 1 << 30
	limit := func(learner bool, sent, free uint64) uint64 {
		var s reports
		s.forget()
		copying(&s, time.Hour, 1, sent)
		d := &ids.Descriptor{ID: 3, Replicas: []ids.ReplicaDesc{{Node: 1}, {Node: 4, Learner: learner}}}
		cluster := &balancer.Cluster{
			Settings: balancer.Settings{OnDemand: true},
			Nodes:    []balancer.Node{{ID: 4, DiskBytes: 100 * gib, CapacityBytes: 100 * gib, FreeBytes: free}},
			Ranges:   []balancer.Range{{Desc: d, Bytes: 8 * gib, StoredBytes: 4 * gib}},
		}
		s.copies.markStaged(cluster)
		return cluster.RangeLimit().Stored
	}
	before := limit(false, 0, 6*gib)
	if before < 4*gib {
		t.Fatalf("the range does not fit in %d bytes", before)
	}
	if during := limit(false, 6*gib, 3*gib); during != before {
		t.Errorf("a voter's snapshot has changed the limit from %d to %d", before, during)
	}
	if during := limit(true, 6*gib, 3*gib); during != before-3*gib {
		t.Errorf("a learner's snapshot has changed the limit from %d to %d, want 3 GiB less", before, during)
	}
}

func TestTransfersWaitForCopies(t *testing.T) {
	var s reports
	s.forget()
	for i, c := range []struct {
		name   string
		leader balancer.Node
		done   uint64
		sent   bool
	}{
		{"for balance", balancer.Node{ID: 1}, 100, false},
		{"of a slow leader", balancer.Node{ID: 1, Unfit: "is slow"}, 200, true},
		{"of the same one again", balancer.Node{ID: 1, Unfit: "is slow"}, 300, true},
		{"of its slow successor", balancer.Node{ID: 2, Unfit: "is slow"}, 100, false},
		{"of a drained leader", balancer.Node{ID: 2, Unfit: "is slow", State: balancer.Draining}, 200, true},
		{"during a copy that pauses", balancer.Node{ID: 2}, 200, false},
		{"during a stalled copy", balancer.Node{ID: 2}, 200, true},
		{"while it stays stalled", balancer.Node{ID: 2}, 200, true},
		{"once it advances again", balancer.Node{ID: 2}, 300, false},
		{"after the copy", balancer.Node{ID: 2}, 0, true},
	} {
		cluster := &balancer.Cluster{Now: time.Hour + time.Duration(i)*40*time.Second, Nodes: []balancer.Node{c.leader}}
		copying(&s, cluster.Now, uint64(c.leader.ID), c.done)
		s.markCopies(cluster)
		steps := s.deferTransfers(cluster, []balancer.Step{{Kind: balancer.Promote, Range: 3}, {Kind: balancer.TransferLeader, Range: 3}})
		if len(steps) != 1+b2i(c.sent) {
			t.Errorf("a transfer %s: the steps are %v", c.name, steps)
		}
	}
}
