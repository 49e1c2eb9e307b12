package control

import (
	"errors"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestRetriesSlowDown plans once a second for an hour, while a step keeps failing.
func TestRetriesSlowDown(t *testing.T) {
	for scheduler, want := range map[string]int{balancer.Hot: 20, byOperator: 243, balancer.Repair: 3600} {
		sent, outcome := 0, errors.New("not now")
		s := stepWorld(func(balancer.Step) error { sent++; return outcome })
		plan := func() {
			c := s.cluster()
			for i := range c.Nodes {
				c.Nodes[i].Live, c.Nodes[i].Silent = true, 0
			}
			steps := balancer.MakePlan(c).Steps
			if scheduler != balancer.Hot {
				steps = []balancer.Step{{Kind: balancer.TransferLeader, Range: 3, Node: 2, Scheduler: scheduler}}
			}
			s.reports.ended.expire(c.Now)
			s.execute(t.Context(), steps, c.Settings.Effective())
			s.steps.Wait()
			s.cfg.Clock.(*clock.Virtual).Jump(time.Second)
		}
		for range 3600 {
			plan()
		}
		if sent != want {
			t.Errorf("%s: %d attempts, want %d", scheduler, sent, want)
		}
		if lines := strings.Join(balancer.Explain(s.cluster(), 3), "\n"); !strings.Contains(lines, "times: not now") {
			t.Errorf("%s: the explanation omits the failure:\n%s", scheduler, lines)
		}
		outcome = nil
		for before := sent; sent == before; {
			plan()
		}
		s.reports.ended.reviewCopies(withLearner(s.cluster(), 4))
		if left := s.cluster().FailedSteps; len(left) > 0 {
			t.Errorf("%s: a success leaves %v", scheduler, left)
		}
	}
}

// withLearner adds a learner of range 3 on node 4 to a snapshot.
func withLearner(c *balancer.Cluster, caughtUp ...ids.NodeID) *balancer.Cluster {
	r := &c.Ranges[slices.IndexFunc(c.Ranges, func(r balancer.Range) bool { return r.Desc.ID == 3 })]
	desc := *r.Desc
	desc.Replicas = append(slices.Clone(desc.Replicas), ids.ReplicaDesc{Node: 4, Replica: 4, Learner: true})
	r.Desc = &desc
	r.CaughtUp = caughtUp
	return c
}

// TestAbandonedCopiesSlowDown: every copy of a move begins, and is given up after a while.
func TestAbandonedCopiesSlowDown(t *testing.T) {
	s := stepWorld(nil)
	ended := &s.reports.ended
	add := balancer.Step{Kind: balancer.AddLearner, Range: 3, Node: 4, Scheduler: balancer.Hot}
	remove := balancer.Step{Kind: balancer.RemoveReplica, Range: 3, Remove: 4, Scheduler: balancer.Repair, Reason: "it has no space"}
	// copyFor adds the learner, and makes a plan after some time.
	copyFor := func(d time.Duration, caughtUp ...ids.NodeID) {
		ended.recordAttempt(s.cfg.Clock.Now(), add, nil)
		s.cfg.Clock.(*clock.Virtual).Jump(d)
		s.reports.storePlan(withLearner(s.cluster(), caughtUp...), s.reports.plan, balancer.Work{})
	}
	for range 6 {
		copyFor(time.Hour)
		ended.recordAttempt(s.cfg.Clock.Now(), remove, nil)
	}
	c := s.cluster()
	for i := range c.Nodes {
		c.Nodes[i].Live, c.Nodes[i].Silent = true, 0
	}
	why := regexp.MustCompile(`waiting 3[12]s to retry: add-learner failed 6 times: the copy was abandoned: it has no space`)
	plan := balancer.MakePlan(c)
	if len(plan.Steps) > 0 || !slices.ContainsFunc(plan.Refusals, func(r balancer.Refusal) bool { return why.MatchString(r.Reason) }) {
		t.Errorf("the plan has the steps %v and the refusals %v", plan.Steps, plan.Refusals)
	}
	if lines := strings.Join(balancer.Explain(c, 3), "\n"); !why.MatchString(lines) {
		t.Errorf("the explanation omits the failure:\n%s", lines)
	}

	copyFor(time.Minute, 4)
	ended.recordAttempt(s.cfg.Clock.Now(), remove, nil)
	if len(ended.retries)+len(ended.copying) > 0 {
		t.Errorf("a complete copy leaves %v and %v", ended.retries, ended.copying)
	}

	add.Scheduler = balancer.Repair
	copyFor(time.Minute)
	ended.recordAttempt(s.cfg.Clock.Now(), remove, nil)
	if reason := ended.retries.Wait(3, retryKey(add), s.cfg.Clock.Now()); reason != "" {
		t.Errorf("a repair is %s", reason)
	}
}
