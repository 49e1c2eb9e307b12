package control

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
)

// TestExpectedNodes: a node that was added later and has not started yet has no replicas. The first nodes of
// a new cluster have replicas before they start, so the leader waits for them.
func TestExpectedNodes(t *testing.T) {
	d := &ids.Descriptor{ID: 3, Span: ids.UserSpace, Generation: 1, Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 1}, {Node: 2, Replica: 2}}}
	s := newService(Config{Node: 1, Clock: clock.Machine{}})
	s.fake().catalog = catalog.New(catalog.Bootstrap{Ranges: []*ids.Descriptor{d}, Nodes: []catalog.Node{{ID: 1, DiskID: 1}, {ID: 2}}})
	s.fake().catalog.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_AddNode{
		AddNode: &pontoonpb.NodeRecord{Id: 3, PeerUrls: []string{"http://c"}}}})
	for _, n := range s.cluster().Nodes {
		if n.Expected != (n.ID == 3) {
			t.Errorf("node %v: expected %v", n.ID, n.Expected)
		}
	}
}

// TestNewRangesAreNotMerged: new ranges look idle, and the placement leader has no record of their split if its
// predecessor made it, or if a division failed halfway.
func TestNewRangesAreNotMerged(t *testing.T) {
	var ds []*ids.Descriptor
	cut := ids.UserKey([]byte("m"))
	for i, span := range []ids.Span{{Start: ids.UserSpace.Start, End: cut}, {Start: cut, End: ids.UserSpace.End}} {
		ds = append(ds, &ids.Descriptor{ID: ids.RangeID(3 + i), Span: span, Generation: 2, Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 1}}})
	}
	now := clock.NewVirtual(1, 100*time.Hour)
	s := newService(Config{Node: 1, Clock: now})
	s.fake().catalog = catalog.New(catalog.Bootstrap{Ranges: ds, Nodes: []catalog.Node{{ID: 1, DiskID: 1}}})
	s.reports.forget()
	s.warmedUp()
	s.reports.take(now.Now(), &pontoonpb.NodeReport{Node: 1, Whole: true, Ranges: []*pontoonpb.RangeReport{{RangeId: 3}, {RangeId: 4}}})
	if plan := balancer.MakePlan(s.cluster()); len(plan.Steps) > 0 {
		t.Errorf("at once after its election it plans %v", plan.Steps)
	}
	s.reports.since -= 2 * time.Hour
	if plan := balancer.MakePlan(s.cluster()); len(plan.Steps) > 0 {
		t.Errorf("long after its election it plans %v", plan.Steps)
	}
}

// TestSilenceOfNewNodes: a node that joins long after the leader's election has not been silent until then.
func TestSilenceOfNewNodes(t *testing.T) {
	var r reports
	r.forget()
	r.since = time.Second
	old, added := catalog.Node{ID: 1, DiskID: 1}, catalog.Node{ID: 2}
	r.heardLocked(time.Second, old)
	r.heardLocked(time.Minute, added)
	added.DiskID = 5
	for _, now := range []time.Duration{time.Hour, time.Hour + time.Second} {
		if at := r.heardLocked(now, old); at != time.Second {
			t.Errorf("at %v: a node that never reported is silent since %v", now, at)
		}
		if at := r.heardLocked(now, added); at != time.Hour {
			t.Errorf("at %v: a node that has just started is silent since %v", now, at)
		}
	}
}

// TestLateReport: a report arrives after its successor, and lacks ranges that the node leads. The next report
// corrects that.
func TestLateReport(t *testing.T) {
	var s reports
	s.forget()
	led := []*pontoonpb.RangeReport{{RangeId: 3, Term: 6}}
	s.take(1, &pontoonpb.NodeReport{Node: 1, Whole: true, Ranges: led})
	s.take(2, &pontoonpb.NodeReport{Node: 1, Whole: true})
	s.take(3, &pontoonpb.NodeReport{Node: 1, Whole: true, Ranges: led})
	if l := s.ranges[3].leader; l != 1 {
		t.Errorf("%v leads, by what node 1 has reported of itself", l)
	}
}

// TestLeaderThatIsGone: a node says at once which ranges it does not lead any more. That must not forget a
// leader that has reported earlier.
func TestLeaderThatIsGone(t *testing.T) {
	var r reports
	r.forget()
	led := func(node uint64, term uint64, ids ...uint64) *pontoonpb.NodeReport {
		m := &pontoonpb.NodeReport{Node: node, Whole: true}
		for _, id := range ids {
			m.Ranges = append(m.Ranges, &pontoonpb.RangeReport{RangeId: id, Term: term})
		}
		return m
	}
	r.take(1, led(1, 5, 3, 4))
	r.take(2, led(2, 6, 4))
	r.take(3, &pontoonpb.NodeReport{Node: 1, Left: []uint64{3, 4}})
	if r.ranges[3].leader != 0 || r.ranges[4].leader != 2 {
		t.Errorf("range 3 is led by %v, range 4 by %v", r.ranges[3].leader, r.ranges[4].leader)
	}
}

// TestLocksOfEvents: reports come while the events of a plan are written down. Service.report locks the
// service first and the reports then, so nothing may be proposed while the reports are locked.
func TestLocksOfEvents(t *testing.T) {
	s := newService(Config{Node: 1, Clock: clock.NewVirtual(1, time.Hour)})
	core, _ := observer.New(zap.InfoLevel)
	proposed := false
	s.log = zap.New(core, zap.Hooks(func(zapcore.Entry) error {
		proposed = true // and refused, because there is no group
		if !s.reports.mu.TryLock() {
			t.Error("the reports are locked while a command is proposed")
			return nil
		}
		s.reports.mu.Unlock()
		return nil
	}))
	s.fake().catalog = catalog.New(catalog.Bootstrap{Nodes: []catalog.Node{{ID: 1, DiskID: 1}}})
	s.reports.forget()
	s.reports.seen.events, s.reports.seen.unsaved = []*pontoonpb.Event{{Text: "something"}}, true
	s.reports.seen.steps = storedSteps(nil, time.Time{}) // as after a leader's first plan
	s.look(&balancer.Cluster{Now: time.Hour}, &balancer.Plan{}, balancer.Work{})
	if !proposed {
		t.Error("the event was not written down")
	}
}

func TestNewLeaderInheritsRates(t *testing.T) {
	var s reports
	s.forget()
	report := func(at time.Duration, node uint64, writes, reads float64) {
		s.take(at, &pontoonpb.NodeReport{Node: node, Whole: true, Ranges: []*pontoonpb.RangeReport{
			{RangeId: 7, Term: node, Writes: writes, Reads: reads},
		}})
	}
	report(time.Second, 1, 300, 500)
	report(time.Minute, 2, 0, 0)
	if writes, reads, _ := s.ranges[7].rates(time.Minute + time.Second); writes != 300 || reads != 500 {
		t.Errorf("just after the transfer: %v writes and %v reads, want the previous leader's 300 and 500", writes, reads)
	}
	if writes, reads, _ := s.ranges[7].rates(time.Minute + warmUpTime); writes != 0 || reads != 0 {
		t.Errorf("later: %v writes and %v reads, want the new leader's 0", writes, reads)
	}
}

// TestQueuedMovesHastenPlans: only a plan makes queued moves active, so costly plans must not starve them.
func TestQueuedMovesHastenPlans(t *testing.T) {
	const took = 200 * time.Millisecond
	plan := &balancer.Plan{Moves: map[ids.RangeID]*balancer.Move{3: {}, 4: {}}, Active: []ids.RangeID{3, 4}}
	if rest := restAfter(plan, took); rest != planWithin {
		t.Errorf("with all moves active, the pause is %v, want %v", rest, planWithin)
	}
	plan.Active = plan.Active[:1]
	if rest := restAfter(plan, took); rest != 2*time.Second {
		t.Errorf("with a queued move, the pause is %v, want 2s", rest)
	}
}

func TestLeavingNodeIsAvoided(t *testing.T) {
	var s reports
	s.forget()
	k := catalog.New(catalog.Bootstrap{Nodes: []catalog.Node{{ID: 1, DiskID: 1}, {ID: 2, DiskID: 2}}})
	k.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_SetNodeState{
		SetNodeState: &pontoonpb.SetNodeState{Node: 2, State: pontoonpb.NodeState_NODE_LEAVING}}})
	s.take(time.Second, &pontoonpb.NodeReport{Node: 2, Whole: true, Ranges: []*pontoonpb.RangeReport{{RangeId: 7}}})
	if nodes := s.evicted(2*time.Second, k); len(nodes) > 0 {
		t.Errorf("while the node leads a range, %v are avoided", nodes)
	}
	s.take(2*time.Second, &pontoonpb.NodeReport{Node: 2, Whole: true})
	if nodes := s.evicted(2*time.Second, k); len(nodes) != 1 || nodes[0] != 2 {
		t.Errorf("once it leads nothing, %v are avoided, want [2]", nodes)
	}
	k.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_SetNodeState{
		SetNodeState: &pontoonpb.SetNodeState{Node: 2, State: pontoonpb.NodeState_NODE_GONE}}})
	if soon, later := s.evicted(3*time.Second, k), s.evicted(2*avoidFor, k); len(soon) != 1 || len(later) > 0 {
		t.Errorf("after its removal, %v are avoided, and later %v; want [2] and none", soon, later)
	}
}

// TestReportOfRemovedNodeIsDropped: that of a node that is merely down stays.
func TestReportOfRemovedNodeIsDropped(t *testing.T) {
	now := clock.NewVirtual(1, 100*time.Hour)
	s := newService(Config{Node: 1, Clock: now})
	s.fake().catalog = catalog.New(catalog.Bootstrap{Nodes: []catalog.Node{
		{ID: 2, DiskID: 1}, {ID: 3, DiskID: 1, State: pontoonpb.NodeState_NODE_GONE},
	}})
	s.reports.forget()
	s.warmedUp()
	for _, node := range []uint64{2, 3} {
		s.reports.take(now.Now()-time.Hour, &pontoonpb.NodeReport{Node: node, Whole: true})
	}
	for _, n := range s.cluster().Nodes {
		if kept := s.reports.nodes[n.ID] != nil; kept != (n.ID == 2) || n.Silent < time.Hour {
			t.Errorf("node %v: report kept: %v, silent for %v", n.ID, kept, n.Silent)
		}
	}
}

// TestReportsOfMergedRangesAreDropped: range 3 has no leader, 4 was merged, 5 is not published yet, and 6 was just split off.
func TestReportsOfMergedRangesAreDropped(t *testing.T) {
	var s reports
	s.forget()
	s.take(0, &pontoonpb.NodeReport{Node: 1, Whole: true, Ranges: []*pontoonpb.RangeReport{{RangeId: 3}, {RangeId: 4}, {RangeId: 5}}})
	s.take(0, &pontoonpb.NodeReport{Node: 1, Left: []uint64{3, 4}})
	s.note(0, true, 3, 4, 5)
	s.note(time.Hour, true, 6)
	s.forgetMerged(&balancer.Cluster{Now: time.Hour, Ranges: []balancer.Range{{Desc: &ids.Descriptor{ID: 3}}}})
	if got := fmt.Sprint(slices.Sorted(maps.Keys(s.ranges)), slices.Sorted(maps.Keys(s.marks))); got != "[3 5] [3 5 6]" {
		t.Errorf("the reports and marks of %s are left", got)
	}
}
