package control

import (
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestChangesVoters: an overview needs a new snapshot if a change of voters was planned or in progress.
func TestChangesVoters(t *testing.T) {
	for _, step := range []balancer.Step{{Kind: balancer.Promote}, {Kind: balancer.RemoveReplica}, {Kind: balancer.TransferLeader}} {
		planned := changesVoters(&balancer.Cluster{}, &balancer.Plan{Steps: []balancer.Step{step}})
		underWay := changesVoters(&balancer.Cluster{Ranges: []balancer.Range{{Doing: &step}}}, nil)
		if want := step.Kind != balancer.TransferLeader; planned != want || underWay != want {
			t.Errorf("%v: planned %v, in progress %v, want %v", step.Kind, planned, underWay, want)
		}
	}
}

// TestNewLeaderShowsWork: a leader that has not planned yet must not show a cluster at rest during a decommission.
func TestNewLeaderShowsWork(t *testing.T) {
	first := catalog.Bootstrap{Ranges: []*ids.Descriptor{{
		ID: 7, Generation: 1, Span: ids.Span{Start: []byte("a"), End: []byte("z")},
		Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 1}, {Node: 2, Replica: 2}, {Node: 3, Replica: 3}},
	}}}
	for id := ids.NodeID(1); id <= 4; id++ {
		first.Nodes = append(first.Nodes, catalog.Node{ID: id, Name: fmt.Sprint("n", uint64(id)), DiskID: uint64(id)})
	}
	first.Nodes[2].State = pontoonpb.NodeState_NODE_LEAVING
	s := newService(Config{Node: 1, Clock: clock.NewVirtual(1, time.Hour)})
	s.cfg.Balance.Replicas = 3
	s.fake().catalog, s.fake().leading = catalog.New(first), true
	s.reports.forget()
	if o := overview.Make(s.known(), nil); len(o.Errors) == 0 {
		t.Errorf("before any report, the overview claims to be complete: %s", o.Verdict)
	}

	for _, n := range first.Nodes {
		s.reports.take(s.cfg.Clock.Now(), &pontoonpb.NodeReport{Node: uint64(n.ID), Whole: true})
	}
	o := overview.Make(s.known(), nil)
	if len(o.Errors) > 0 || o.Rebalancing.GetReplicasLeft() != 1 {
		t.Errorf("after all reports: errors %q and progress %v, want one replica left", o.Errors, o.Rebalancing)
	}
}
