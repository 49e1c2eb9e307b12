package overview

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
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

// TestPauseGivesNoEstimate: the estimate ends with the pause, and not only once rebalancing counts as blocked.
func TestPauseGivesNoEstimate(t *testing.T) {
	for paused, estimated := range map[string]bool{balancer.Decommission: false, balancer.Finish: false, balancer.Hot: true} {
		s := parseState(t, "n1\nn2\nn3\nn4\nrange 3 - max n1* n2 n3")
		s.Cluster.Nodes[2].State = balancer.Leaving
		s.Nodes[2].Had, s.Nodes[2].LeavingFor = 2, time.Minute
		s.Work = balancer.Work{Replicas: 1, Active: true}
		s.Cluster.Settings.Paused[paused] = true
		o := Make(s, nil)
		if (o.Rebalancing.RemainingMs > 0) != estimated || (o.Nodes[2].MovedInMs > 0) != estimated {
			t.Errorf("while %s is paused: %q, and n3 is %q", paused, o.Rebalancing.Text, o.Nodes[2].State)
		}
	}
}

// TestProgressAddsUp runs the planner on a cluster whose steps take a random number of plans, and may pass through a
// joint configuration. In each plan, what is left and what is done add up to the size of the job.
func TestProgressAddsUp(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		c, want := randomJob(rng)
		var (
			planner balancer.Planner
			done    Done
		)
		for plans := 0; ; plans++ {
			plan := planner.Plan(c)
			left := planner.Work().Replicas
			if plans == 0 && !c.Settings.Paused[balancer.Replicas] {
				want = max(want, left) // the first plan also lays out the copysets
			}
			if left+done.Replicas != want || plans > 1000 {
				t.Fatalf("seed %d, plan %d: %d left and %d done, of %d", seed, plans, left, done.Replicas, want)
			}
			if left == 0 {
				break
			}
			next := carryOut(t, rng, c, plan)
			done.Add(c, next)
			c = next
		}
	}
}

// randomJob returns a cluster whose replication factor was just changed by a rule, or that is about to lose a node,
// and the number of replicas that this adds, moves or removes.
func randomJob(rng *rand.Rand) (c *balancer.Cluster, replicas int) {
	nodes, from, to := 6+rng.IntN(4), 3+2*rng.IntN(2), 3+2*rng.IntN(2)
	c = &balancer.Cluster{Now: testNow}
	c.Settings.Rules = rule.NewSet(&rule.Rule{Replicas: to})
	c.Settings.Paused = map[string]bool{balancer.Replicas: rng.IntN(2) == 0, balancer.MergeRanges: true}
	for n := range ids.NodeID(nodes) {
		c.Nodes = append(c.Nodes, balancer.Node{ID: n + 1, Live: true})
	}
	if from == to {
		c.Nodes[0].State = balancer.Leaving
	}
	key := func(i int) []byte { return fmt.Appendf(nil, "%03d", i) }
	for i := range 1 + rng.IntN(60) {
		r := balancer.Range{Desc: &ids.Descriptor{ID: ids.RangeID(100 - i), Span: ids.UserSpan(key(i), key(i+1))}, Bytes: 1 << 20}
		r.SplitAt = testNow // joining runs would be a second job
		for at, n := range rng.Perm(nodes)[:from] {
			r.Leader = ids.NodeID(n + 1)
			r.Desc.Replicas = append(r.Desc.Replicas, ids.ReplicaDesc{Node: r.Leader, Replica: ids.ReplicaID(at + 1)})
			r.CaughtUp = append(r.CaughtUp, r.Leader)
			replicas += b2i(c.Nodes[n].State == balancer.Leaving)
		}
		c.Ranges, replicas = append(c.Ranges, r), replicas+max(from-to, to-from)
	}
	return c, replicas
}

// carryOut returns the next snapshot, in which some of the steps in flight have taken effect.
func carryOut(t *testing.T, rng *rand.Rand, c *balancer.Cluster, plan *balancer.Plan) *balancer.Cluster {
	next := *c
	next.Now, next.Ranges, next.Moves = c.Now+time.Second, slices.Clone(c.Ranges), plan.Moves
	for i := range next.Ranges {
		r := &next.Ranges[i]
		if at := slices.IndexFunc(plan.Steps, func(s balancer.Step) bool { return s.Range == r.Desc.ID }); at >= 0 {
			r.Doing = &plan.Steps[at]
		}
		step, d := r.Doing, *r.Desc
		switch {
		case rng.IntN(2) == 0:
		case step == nil:
			d.Replicas = slices.DeleteFunc(slices.Clone(d.Replicas), func(r ids.ReplicaDesc) bool { return r.Leaving })
			r.Desc = &d
		case step.Kind == balancer.TransferLeader:
			r.Leader, r.Doing = step.Node, nil
		default:
			after, err := step.Apply(&d, ids.ReplicaID(10+d.Generation))
			if err != nil {
				t.Fatal(err)
			}
			if out, ok := d.On(step.Remove); ok && step.Kind == balancer.Promote {
				out.Leaving = true
				after.Replicas = append(after.Replicas, out)
			}
			r.Desc, r.Doing, r.CaughtUp = after, nil, append(slices.Clone(r.CaughtUp), step.Node)
		}
	}
	return &next
}

// TestOrdinaryWaits: waiting for a turn or a copy is only reported once nothing has been completed for a while.
func TestOrdinaryWaits(t *testing.T) {
	h := &History{}
	for i, want := range []int{0, 0, 2} {
		s := parseState(t, "n1\nn2\nn3\nrange 3 - max n1* n2 n3")
		s.Cluster.Now, s.Work = testNow+time.Duration(i)*paceWindow*2/3, balancer.Work{Replicas: 9, Active: true}
		s.Plan.Arriving = []balancer.Arrival{{Range: 3, Node: 3}}
		s.Plan.Refusals = []balancer.Refusal{{Scheduler: balancer.Repair, Range: 3, Reason: "waiting: the nodes are busy"}}
		h.Update(s, time.Now())
		if got := Rebalancing(s, h).WaitsFor; len(got) != want {
			t.Errorf("update %d: waiting for %q", i, got)
		}
	}
}

func TestSupposedSeveral(t *testing.T) {
	s := parseState(t, "n1\nn2\nn3\nn4\nn5\nrange 3 - max n1* n2 n3")
	reply := &pontoonpb.PlanReply{FaultTolerance: FaultTolerance(s.Cluster), FaultToleranceAfter: FaultTolerance(s.Cluster)}
	for state, want := range map[pontoonpb.NodeState]string{
		pontoonpb.NodeState_NODE_LEAVING: "n2, n3 will move their 2 replicas",
		pontoonpb.NodeState_NODE_GONE:    "n2, n3 will be removed permanently and cannot rejoin. Of their 2 replicas, 2 will be rebuilt",
	} {
		if got := Supposed(s, &pontoonpb.SetNodeState{Node: 2, Others: []uint64{3}, State: state}, Unreplaced{}, reply); !strings.HasPrefix(got[0], want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// TestSupposed previews the decommission of a zone's last node while the scheduler is paused.
func TestSupposed(t *testing.T) {
	s := parseState(t, "n1 zone=a\nn2 zone=b\nn3 zone=c\nn4 zone=a\nrange 3 - max n1* n2 n3\nset paused=decommission")
	c := *s.Cluster
	c.Nodes = slices.Clone(c.Nodes)
	c.Nodes[2].State = balancer.Leaving
	got := Supposed(s, &pontoonpb.SetNodeState{Node: 3, State: pontoonpb.NodeState_NODE_LEAVING}, Unreplaced{}, &pontoonpb.PlanReply{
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

// TestNodeEstimateWithinWhole: a node whose first replicas left slowly does not take longer than the whole rebalancing.
func TestNodeEstimateWithinWhole(t *testing.T) {
	n := Node{Had: 20, LeavingFor: 20 * time.Second}
	for wholeMs, want := range map[int64]time.Duration{0: time.Minute, 23_000: 23 * time.Second, 600_000: time.Minute} {
		if _, got := n.moved(15, &pontoonpb.Rebalancing{RemainingMs: wholeMs}); got != want {
			t.Errorf("with %d ms for all replicas: %v, want %v", wholeMs, got, want)
		}
	}
}

func TestPreviewSaysThatPlacementGroupShrinks(t *testing.T) {
	const shrinks = "The placement group will shrink from 5 voters to 3."
	for _, tc := range []struct {
		more  string
		state pontoonpb.NodeState
		want  bool
	}{
		{state: pontoonpb.NodeState_NODE_LEAVING, want: true},
		{state: pontoonpb.NodeState_NODE_GONE, want: true},
		{state: pontoonpb.NodeState_NODE_DRAINING},
		{state: pontoonpb.NodeState_NODE_LEAVING, more: "n6\n"},
	} {
		s := parseState(t, "n1\nn2\nn3\nn4\nn5\n"+tc.more+"range 3 - max n1* n2 n3")
		s.Cluster.Settings.PlacementReplicas = 5
		tolerance := FaultTolerance(s.Cluster)
		got := Supposed(s, &pontoonpb.SetNodeState{Node: 5, State: tc.state}, Unreplaced{}, &pontoonpb.PlanReply{
			FaultTolerance: tolerance, FaultToleranceAfter: tolerance,
		})
		if slices.Contains(got, shrinks) != tc.want {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}

// TestEventOfEarlyJoin: a node joins before the first leader's first update. The next leader does not repeat the event.
func TestEventOfEarlyJoin(t *testing.T) {
	s := parseState(t, "n1\nn2\nn3\nn4\nrange 3 - max n1* n2 n3")
	s.Cluster.Nodes[3].Labels = map[string]string{ids.JoinedLabel: "true"}
	first, second := &History{}, &History{}
	for _, h := range []*History{first, first, second} {
		s.Events = append(s.Events, h.Update(s, time.Now())...)
	}
	var got []string
	for _, e := range s.Events {
		got = append(got, e.Text)
	}
	if want := []string{"n1 is the placement leader", "n4 joined the cluster"}; !slices.Equal(got, want) {
		t.Errorf("events %q, want %q", got, want)
	}
}
