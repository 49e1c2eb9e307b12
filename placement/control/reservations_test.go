package control

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestReservations: node 4 always reports space for one range. Each case is a sequence of events at a new placement
// leader, in which "yes" and "no" are attempts to start another copy.
func TestReservations(t *testing.T) {
	const settled = "report plan report report "
	for name, events := range map[string]string{
		"the node has not reported":        "plan no report no plan yes",
		"the last leader may have copied":  "report plan no report no report yes",
		"two steps of one round":           settled + "yes no",
		"a step has failed":                settled + "yes plan report no report yes",
		"reports predate the copy's end":   settled + "yes learner plan report report no caught-up plan no report no plan report yes",
		"the last leader's copy continues": "learner " + settled + "plan report report no",
		"the size may predate a merge":     settled + "merge no",
		"other changes keep the size":      settled + "change yes",
	} {
		var s reports
		s.forget()
		c, sizes := lopsided(), &pontoonpb.NodeReport{Node: 1, Whole: true}
		for i := range c.Ranges {
			c.Ranges[i].Bytes = 200 << 20
			sizes.Ranges = append(sizes.Ranges, &pontoonpb.RangeReport{RangeId: uint64(c.Ranges[i].Desc.ID), Generation: 1, Bytes: 200 << 20})
		}
		s.take(c.Now, sizes)
		first, set := &c.Ranges[0], c.Settings.Effective()
		step := balancer.Step{Kind: balancer.AddLearner, Range: first.Desc.ID, Generation: 1, Node: 4}
		for i, event := range strings.Fields(events) {
			switch event {
			case "report":
				s.take(c.Now, &pontoonpb.NodeReport{Node: 4, Whole: true, CapacityBytes: 10 << 30, FreeBytes: 1100 << 20})
			case "plan":
				s.followCopies(c)
				s.plan = &balancer.Plan{}
			case "learner":
				first.Desc.Replicas = append(first.Desc.Replicas, ids.ReplicaDesc{Node: 4, Replica: 4, Learner: true})
			case "caught-up":
				first.CaughtUp = append(first.CaughtUp, 4)
			case "merge":
				rs, merged := s.ranges[first.Desc.ID], *first.Desc
				rs.describes(first.Desc)
				merged.Generation, merged.Span.End = 2, ids.UserSpace.End
				rs.describes(&merged)
			case "change":
				rs, changed := s.ranges[first.Desc.ID], *first.Desc
				rs.describes(first.Desc)
				changed.Generation = 2
				rs.describes(&changed)
			default:
				if (s.reserveLocked(step, &set) == "") != (event == "yes") {
					t.Errorf("%s: event %d of %q does not hold", name, i+1, events)
				}
				step.Range++
			}
		}
	}
}

// TestExecuteChecksSpace: a step is checked against the newest report, whatever has planned it.
func TestExecuteChecksSpace(t *testing.T) {
	s := stepWorld(func(step balancer.Step) error { t.Errorf("%v was sent", step); return nil })
	s.reports.take(s.cfg.Clock.Now(), &pontoonpb.NodeReport{Node: 4, CapacityBytes: 10 << 30, FreeBytes: 700 << 20})
	s.execute(t.Context(), []balancer.Step{{Kind: balancer.AddLearner, Range: 3, Node: 4}}, balancer.Settings{}.Effective())
	s.steps.Wait()
	plan, err := s.explain(&pontoonpb.PlanQuery{})
	for _, shown := range []any{plan.GetRefusals(), s.known().Plan.Refusals} {
		if !strings.Contains(fmt.Sprint(shown), "beside its other copies") {
			t.Errorf("operators see the refusals %v, %v", shown, err)
		}
	}
}

func TestMoveJobMustFit(t *testing.T) {
	c, job := lopsided(), catalog.Job{Kind: catalog.JobMove, Range: 3, From: 2, To: 4}
	c.Nodes[3].CapacityBytes, c.Nodes[3].FreeBytes, c.Ranges[0].Bytes = 10<<30, 800<<20, 256<<20
	if _, err := checkJob(c, job); err == nil || !strings.Contains(err.Error(), "free 224") {
		t.Errorf("the job is checked with %v", err)
	}
	if _, step, over := jobStep(c, job, time.Now()); over == "" {
		t.Errorf("the job continues with %v", step)
	}
}

// TestWaitingMoveYieldsToRepair: a stalled copy may keep its reservation indefinitely.
func TestWaitingMoveYieldsToRepair(t *testing.T) {
	c, job := lopsided(), catalog.Job{Kind: catalog.JobMove, Range: 3, From: 2, To: 4}
	c.Nodes[3].Reserved = c.Nodes[3].FreeBytes
	for state, ends := range map[balancer.NodeState]bool{balancer.Draining: false, balancer.Gone: true} {
		c.Nodes[2].State = state
		if _, _, over := jobStep(c, job, time.Now()); (over != "") != ends {
			t.Errorf("a voter is %v: the job ends with %q", state, over)
		}
	}
}
