package overview

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestRebalancing(t *testing.T) {
	h, now := &History{}, testNow
	paused := []balancer.Refusal{{Scheduler: balancer.Decommission, Reason: "paused by an operator"}}
	for i, step := range []struct {
		after                  time.Duration
		work                   balancer.Work
		done                   Done
		refusals               []balancer.Refusal
		verdict, text, waiting string
	}{
		{verdict: "All is well.", done: Done{Replicas: 7}},
		{
			work: balancer.Work{Replicas: 100, Bytes: 9600 << 20, Active: true}, done: Done{Replicas: 7},
			verdict: "in progress", text: "100 replicas (9.4 GiB) left; about 100s to go",
		},
		{
			after: 10 * time.Second, work: balancer.Work{Replicas: 80, Leaders: 2, Active: true}, done: Done{27, 100 << 20},
			verdict: "in progress",
			text:    "80 replicas and 2 leader transfers left, 20 done; 120 replicas/min, 10.0 MiB/s; about 40s to go",
		},
		{
			after: 10 * time.Second, work: balancer.Work{Replicas: 80}, done: Done{27, 100 << 20}, refusals: paused,
			verdict: "paused", text: "80 replicas left, 20 done; blocked", waiting: "pontoon balance resume decommission",
		},
		{
			after: 2 * time.Minute, work: balancer.Work{Replicas: 80, Active: true}, done: Done{27, 100 << 20},
			verdict: "in progress", text: "80 replicas left, 20 done",
		},
		{
			after: time.Second, work: balancer.Work{Replicas: 3, Cooldown: 4 * time.Minute}, done: Done{Replicas: 104},
			verdict: "in progress", text: "3 replicas left; about 4m1s to go", waiting: "move again in 4m",
		},
		{after: time.Second, done: Done{Replicas: 107}, verdict: "All is well."},
	} {
		now += step.after
		s := parseState(t, "n1\nn2\nn3\nrange 3 - max n1* n2 n3")
		s.Cluster.Now, s.Work, s.Done, s.Plan.Refusals = now, step.work, step.done, step.refusals
		s.Cluster.Settings.Paused[balancer.Decommission] = step.refusals != nil
		h.Update(s, time.Now())
		o := Make(s, h)
		waiting := strings.Join(o.Rebalancing.GetWaitsFor(), "\n")
		if !strings.Contains(o.Verdict, step.verdict) || o.Rebalancing.GetText() != step.text ||
			!strings.Contains(waiting, step.waiting) {
			t.Errorf("step %d: %q, %q, waiting for %q", i, o.Verdict, o.Rebalancing.GetText(), waiting)
		}
	}
}

// TestSupposed previews the decommission of a zone's last node while the scheduler is paused.
func TestSupposed(t *testing.T) {
	s := parseState(t, "n1 zone=a\nn2 zone=b\nn3 zone=c\nn4 zone=a\nrange 3 - max n1* n2 n3\nset paused=decommission")
	c := *s.Cluster
	c.Nodes = slices.Clone(c.Nodes)
	c.Nodes[2].State = balancer.Leaving
	got := Supposed(s, &pontoonpb.SetNodeState{Node: 3, State: pontoonpb.NodeState_NODE_LEAVING}, &pontoonpb.PlanReply{
		FaultTolerance: FaultTolerance(s.Cluster), FaultToleranceAfter: ForecastTolerance(balancer.Outcome(&c)),
	})
	want := []string{
		"Node failures tolerated: 1 now, 1 afterwards.",
		"Loss of any one zone tolerated: yes now, no afterwards (quorum will depend on zone a).",
		"This cannot finish while the decommission scheduler is paused: run `pontoon balance resume decommission`.",
	}
	if !slices.Equal(got[1:], want) {
		t.Errorf("got %q", got)
	}
}

// TestEventsBeforeFirstStart: a node is not unreachable before it has run, nor for longer than it has been a member.
func TestEventsBeforeFirstStart(t *testing.T) {
	h, events := &History{}, []string{}
	for i, n3 := range []string{"n3 unstarted", "n3 unstarted", "n3 silent=9s", "n3"} {
		s := parseState(t, "n1\nn2\n"+n3+"\nn4\nrange 3 - max n1* n2 n4")
		s.Cluster.Now, s.Nodes[2].Report = testNow+time.Duration(i)*time.Minute, nil
		for _, e := range h.Update(s, time.Now()) {
			events = append(events, e.Text)
		}
	}
	if want := []string{"n1 is the placement leader", "n3 joined the cluster"}; !slices.Equal(events, want) {
		t.Errorf("events %q, want %q", events, want)
	}
}
