package control

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// lopsided returns six nodes, of which the first three have all 26 ranges. They start at the letters.
func lopsided() *balancer.Cluster {
	c := &balancer.Cluster{Now: 24 * time.Hour}
	for n := range ids.NodeID(6) {
		c.Nodes = append(c.Nodes, balancer.Node{ID: n + 1, Live: true, CapacityBytes: 1 << 40, FreeBytes: 1 << 39})
	}
	for i := range byte(26) {
		d := &ids.Descriptor{ID: 3 + ids.RangeID(i), Span: ids.UserSpan([]byte{'a' + i}, []byte{'b' + i}), Generation: 1}
		for n := range ids.NodeID(3) {
			d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: n + 1, Replica: ids.ReplicaID(n + 1)})
		}
		c.Ranges = append(c.Ranges, balancer.Range{Desc: d, Leader: 1, Bytes: 1 << 10, CaughtUp: []ids.NodeID{1, 2, 3}})
	}
	return c
}

// TestPins: what a pin of the ranges from c to t keeps the planner from doing, and what overrides it.
func TestPins(t *testing.T) {
	now, span := time.Now(), ids.UserSpan([]byte("c"), []byte("t"))
	for _, tc := range []struct {
		name, kind    string
		left          time.Duration
		change        func(c *balancer.Cluster)
		moves, merges bool
	}{
		{"pinned", catalog.JobPin, time.Minute, nil, false, false},
		{"expired", catalog.JobPin, 0, nil, true, true},
		{"kept split", catalog.JobKeepSplit, time.Minute, nil, true, false},
		{"full disk", catalog.JobPin, time.Minute, func(c *balancer.Cluster) { c.Nodes[2].FreeBytes = 0 }, true, false},
		{"decommission", catalog.JobPin, time.Minute, func(c *balancer.Cluster) { c.Nodes[2].State = balancer.Leaving }, true, false},
		{"repair", catalog.JobPin, time.Minute, func(c *balancer.Cluster) { c.Nodes[2].Live, c.Nodes[2].Silent = false, time.Hour }, true, false},
	} {
		plan := func(paused string) (*balancer.Plan, func(ids.RangeID) bool) {
			c := lopsided()
			if c.Settings.Paused = map[string]bool{paused: true, balancer.Leaders: true}; tc.change != nil {
				tc.change(c)
			}
			pin := catalog.Job{Kind: tc.kind, Start: string(span.Start), End: string(span.End), Until: now.Add(tc.left)}
			applyPins(c, []catalog.Job{pin}, now)
			return balancer.MakePlan(c), func(id ids.RangeID) bool { return id != 0 && span.Overlaps(rangeOf(c, id).Desc.Span) }
		}
		p, covered := plan(balancer.MergeRanges)
		moves := slices.ContainsFunc(p.Steps, func(s balancer.Step) bool { return s.Kind == balancer.AddLearner && covered(s.Range) })
		p, covered = plan(balancer.Replicas)
		merges := slices.ContainsFunc(p.Steps, func(s balancer.Step) bool {
			return s.Kind == balancer.Merge && (covered(s.Range) || covered(s.Other))
		})
		if moves != tc.moves || merges != tc.merges {
			t.Errorf("%s: moves %v, merges %v; want %v, %v", tc.name, moves, merges, tc.moves, tc.merges)
		}
	}
}

func TestPinsEndByTheAgreedTime(t *testing.T) {
	now := time.Now()
	pin := catalog.Job{Kind: catalog.JobKeepSplit, Created: now, Until: now.Add(time.Hour)}
	for agreed, ends := range map[time.Time]bool{{}: false, now: false, pin.Until: true, now.Add(-time.Hour): true} {
		if _, _, over := jobStep(lopsided(), pin, agreed); (over != "") != ends {
			t.Errorf("at %v, a pin from %v ends with %q", agreed, now, over)
		}
	}
}

// TestLeaderPinEndsWithItsNode: the pin outlasts a decommission that may still be cancelled, but not the removal.
func TestLeaderPinEndsWithItsNode(t *testing.T) {
	c, pin := lopsided(), catalog.Job{Kind: catalog.JobPinLeader, To: 2, Until: time.Now().Add(time.Hour)}
	for state, ends := range map[balancer.NodeState]bool{balancer.Leaving: false, balancer.Gone: true} {
		c.Nodes[1].State = state
		if _, _, over := jobStep(c, pin, time.Now()); (over != "") != ends {
			t.Errorf("the node is %v: the pin ends with %q", state, over)
		}
	}
}

// TestMergeJobLeavesRepairsAlone: a merge needs every replica, so while one is lost its job must not hold up the repair.
func TestMergeJobLeavesRepairsAlone(t *testing.T) {
	c := lopsided()
	job := catalog.Job{Kind: catalog.JobMerge, Range: 3, Other: 4}
	if _, step, _ := jobStep(c, job, time.Now()); step == nil || step.Kind != balancer.Merge {
		t.Errorf("with all replicas live, the step is %v", step)
	}
	c.Nodes[2].Live, c.Nodes[2].Silent = false, time.Hour
	if r, step, over := jobStep(c, job, time.Now()); r != nil || over != "" {
		t.Errorf("with a lost replica, the job holds the range for %v, or ends: %q", step, over)
	}
}

// TestMergeJobStopsAtRule: a merge across the boundary of a rule is refused, and ends if the rule is newer than its job.
func TestMergeJobStopsAtRule(t *testing.T) {
	c, job := lopsided(), catalog.Job{Kind: catalog.JobMerge, Range: 3, Other: 4}
	c.Settings.Rules = rule.NewSet(&rule.Rule{Prefix: "b"})
	if _, err := checkJob(c, job); err == nil {
		t.Error("the job is accepted")
	}
	if _, step, over := jobStep(c, job, time.Now()); step != nil || over == "" {
		t.Errorf("the job goes on with %v", step)
	}
}

// TestScatterWaitsForRepairs: a scatter neither takes snapshot slots that repairs wait for, nor ranges that need one.
func TestScatterWaitsForRepairs(t *testing.T) {
	for name, tc := range map[string]struct {
		waiting int
		lost    bool
	}{"healthy": {}, "other repairs wait": {waiting: 1}, "a voter is lost": {lost: true}} {
		c := lopsided()
		if tc.lost {
			c.Nodes[2].Live, c.Nodes[2].Silent = false, time.Hour
		}
		s := newService(Config{})
		s.fake().catalog = catalog.New(catalog.Bootstrap{Nodes: []catalog.Node{{ID: 1, DiskID: 1}}})
		s.fake().catalog.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutJob{
			PutJob: &pontoonpb.JobRecord{Kind: catalog.JobScatter, Start: ids.UserSpace.Start, End: ids.UserSpace.End}}})
		s.reports.plan = &balancer.Plan{Waiting: tc.waiting}
		steps, want := s.jobSteps(c), name == "healthy"
		if claimed := c.Ranges[0].Busy != ""; claimed != want || len(steps) > 0 != want {
			t.Errorf("%s: %d steps, claimed = %v", name, len(steps), claimed)
		}
	}
}

// TestExplainSeesJobs: the range of a job is not explained as if nothing were planned for it.
func TestExplainSeesJobs(t *testing.T) {
	s, c := newService(Config{}), lopsided()
	s.fake().catalog = catalog.New(catalog.Bootstrap{Nodes: []catalog.Node{{ID: 1, DiskID: 1}}})
	s.fake().catalog.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutJob{
		PutJob: &pontoonpb.JobRecord{Kind: catalog.JobScatter, Start: ids.UserSpace.Start, End: ids.UserSpace.End}}})
	s.jobSteps(lopsided())
	for id := range s.reports.scatters[s.fake().catalog.Jobs()[0].ID].Moves {
		s.claimMoving(c)
		if lines := balancer.Explain(c, id); !strings.Contains(lines[len(lines)-1], "an operator moves it") {
			t.Errorf("range %d: %q", id, lines)
		}
		return
	}
	t.Error("the scatter moves no range")
}

// TestPresplitStaysScattered: idle ranges are not joined into runs while they are kept for a bulk load.
func TestPresplitStaysScattered(t *testing.T) {
	for _, left := range []time.Duration{time.Minute, 0} {
		c, now := lopsided(), time.Now()
		span := ids.UserSpace
		applyPins(c, []catalog.Job{{Kind: catalog.JobKeepSplit, Start: string(span.Start), End: string(span.End), Until: now.Add(left)}}, now)
		if got := c.Ranges[1].Scattered; got != (left > 0) {
			t.Errorf("with %v left: scattered = %v", left, got)
		}
	}
}

// TestStrictRuleEndsMoveJob: the rule was set after the job had been accepted.
func TestStrictRuleEndsMoveJob(t *testing.T) {
	c := lopsided()
	c.Nodes[3].Labels = map[string]string{"region": "us"}
	job := catalog.Job{Kind: catalog.JobMove, Range: 3, From: 2, To: 4}
	for _, fallback := range []bool{false, true} {
		c.Settings.Rules = rule.NewSet(&rule.Rule{Forbid: []string{"region=us"}, Fallback: fallback})
		if _, step, over := jobStep(c, job, time.Now()); (over == "") != fallback {
			t.Errorf("fallback %v: the job has the step %v, and ends with %q", fallback, step, over)
		}
	}
}

func TestScatterNamesItsCause(t *testing.T) {
	c := lopsided()
	ranges, _ := rangesIn(c, ids.UserSpace)
	plan, _ := scatter(c, ranges, nil)
	if len(plan.Steps) == 0 || slices.ContainsFunc(plan.Steps, func(s balancer.Step) bool { return s.Scheduler != byOperator }) {
		t.Errorf("the steps are %v", plan.Steps)
	}
}

// TestMergeEndsPin: the preview of a merge names the pins that it ends, and no others.
func TestMergeEndsPin(t *testing.T) {
	for _, tc := range []struct {
		kind, start, end string
		ends             bool
	}{
		{catalog.JobPin, "b", "c", true},
		{catalog.JobPinLeader, "b", "c", true},
		{catalog.JobPin, "a", "b", false},
		{catalog.JobPin, "a", "c", false}, // its range was split
		{catalog.JobPin, "c", "d", false},
		{catalog.JobKeepSplit, "b", "f", false},
	} {
		c, now, span := lopsided(), time.Now(), ids.UserSpan([]byte(tc.start), []byte(tc.end))
		pin := catalog.Job{Kind: tc.kind, To: 1, Start: string(span.Start), End: string(span.End), Until: now.Add(time.Hour)}
		named := len(pinsEndedBy(c.Ranges[1].Desc, []catalog.Job{pin}, now)) > 0
		_, _, before := jobStep(c, pin, now)
		c.Ranges[0].Desc.Span.End = c.Ranges[1].Desc.Span.End
		c.Ranges = slices.Delete(c.Ranges, 1, 2)
		if _, _, after := jobStep(c, pin, now); before != "" || named != tc.ends || (after != "") != tc.ends {
			t.Errorf("%+v: named %v; ends with %q before the merge, and %q after it", tc, named, before, after)
		}
	}
}
