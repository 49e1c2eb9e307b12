package node

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/api"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestOverviewOfDeadNodes cuts off one node after the other. Each is a problem within five seconds, also
// if it has led placement. Without a majority the last node still answers, and says what it lacks.
func TestOverviewOfDeadNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, net := startNetwork(t, 3)
		time.Sleep(30 * time.Second)
		slices.SortFunc(nodes, func(a, b *Node) int { // the placement leader first
			if a.ID() == a.Sequencer() {
				return -1
			}
			return 1
		})
		asked := nodes[2]
		look := func() *pontoonpb.OverviewResponse {
			t.Helper()
			begun := time.Now()
			o, err := asked.frontend.services.Admin().Overview(context.Background(), &pontoonpb.OverviewRequest{})
			if err != nil {
				t.Fatal(err)
			}
			if d := time.Since(begun); d > 3*time.Second {
				t.Errorf("the answer took %v", d)
			}
			return o
		}
		if o := look(); len(o.Problems) > 0 || o.Leader != uint64(nodes[0].ID()) || o.Live != 3 ||
			o.MayFail != 1 {
			t.Fatalf("at first: %v", o)
		}
		for i, dead := range nodes[:2] {
			net.Isolate(dead.ID())
			time.Sleep(4 * time.Second)
			o := look()
			if !slices.ContainsFunc(o.Problems, func(p *pontoonpb.Problem) bool {
				return p.Kind == problem.NodeSilent.Name && p.Node == uint64(dead.ID())
			}) {
				t.Errorf("node %d is dead, and it is no problem: %v", i+1, o.Problems)
			}
			if alone := o.Leader == 0; alone != (i == 1) ||
				alone && (o.Problems[0].Kind != problem.NoLeader.Name || len(o.Errors) == 0) {
				t.Errorf("after %d dead nodes %d leads: %v, %v", i+1, o.Leader, o.Problems, o.Errors)
			}
		}
		ranges, err := asked.frontend.services.Admin().Ranges(context.Background(), &pontoonpb.RangesRequest{
			Order: pontoonpb.RangesRequest_PROBLEMS,
		})
		if err != nil || ranges.Leader != 0 || ranges.Total != 4 {
			t.Errorf("ranges without a majority: %v, %v", ranges, err)
		}
		for _, n := range nodes[:2] {
			net.Reconnect(n.ID())
		}
		time.Sleep(30 * time.Second)
		if o := look(); len(o.Problems) > 0 || len(o.Events) == 0 {
			t.Errorf("at the end: %v; %v", o.Problems, o.Events)
		}
	})
}

// TestCorruptSetting: placement reads the alarms that package api writes.
func TestCorruptSetting(t *testing.T) {
	if got, want := api.CorruptSetting(7), overview.CorruptPrefix+"7"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}
