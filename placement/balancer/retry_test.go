package balancer

import (
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/internal/retry"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// failAll makes a plan, and records that its steps have failed and wait for a minute.
func failAll(c *Cluster) *Plan {
	plan := MakePlan(c)
	c.FailedSteps = retry.Log{}
	for _, s := range plan.Steps {
		step := retry.Step{Scheduler: s.Scheduler, Kind: s.Kind.String()}
		c.FailedSteps.Failed(s.Range, step, "it timed out", c.Now, retry.Backoff{Min: time.Minute, Max: time.Minute})
	}
	return plan
}

func TestFailedStepsBackOff(t *testing.T) {
	for kind, c := range map[StepKind]*Cluster{
		Merge:          onDemand(t, "a b c", "a* b c | a* b c", 1000, 1000),
		Split:          onDemand(t, "a b c", "a* b c", 5000),
		TransferLeader: onDemand(t, "a b c", "a b* c", 1),
		AddLearner:     onDemand(t, "a/x b/y c/y d/z", "a* b c", 1),
		Promote:        onDemand(t, "a/x b/y c/y d/z", "a* b c d+", 1),
	} {
		first := failAll(c)
		if len(first.Steps) != 1 || first.Steps[0].Kind != kind {
			t.Fatalf("%v: planned %q", kind, script(first))
		}
		want := "waiting 60s to retry: " + kind.String() + " failed 1 time: it timed out"
		plan := MakePlan(c)
		for _, s := range plan.Steps {
			if s.Kind == kind && s.Scheduler == first.Steps[0].Scheduler {
				t.Errorf("%v is repeated at once", s)
			}
		}
		if lines := strings.Join(Explain(c, 10), "\n"); !strings.Contains(refusals(plan), want) || !strings.Contains(lines, want) {
			t.Errorf("no %q in the plan or the explanation:\n%s\n%s", want, refusals(plan), lines)
		}
		c.Now += time.Minute
		if got := script(MakePlan(c)); got != script(first) {
			t.Errorf("after the pause: planned %q, want %q", got, script(first))
		}
		if lines := strings.Join(Explain(c, 10), "\n"); !strings.Contains(lines, "earlier: "+kind.String()+" failed") {
			t.Errorf("the explanation of a retry omits the failure:\n%s", lines)
		}
	}
}

func TestBackoffDelaysNothingElse(t *testing.T) {
	c := onDemand(t, "a b c:lost d", "a* b c d+", 1)
	if first := failAll(c); kinds(first) != "promote" || kinds(MakePlan(c)) != "promote" {
		t.Errorf("a repair waits after %q has failed", script(first))
	}
	c = onDemand(t, "a b c", "a* b c | a* b c", 1000, 1000)
	failAll(c)
	c.Ranges[0].Leader = nodeID("b")
	if got := script(MakePlan(c)); got != "10 lead a" {
		t.Errorf("after a failed merge: planned %q, want a transfer", got)
	}
}

func TestNoMergeWithSlowReplica(t *testing.T) {
	for _, mib := range []uint64{1, 1000} {
		c := onDemand(t, "a b c d", "a* b c | a* b c", mib, mib)
		c.Settings.Paused = map[string]bool{Replicas: true}
		c.Nodes[3].Unfit = "is slow"
		if got := kinds(MakePlan(c)); got != "merge" {
			t.Errorf("%d MiB, another node is slow: planned %q", mib, got)
		}
		c.Nodes[2].Unfit = "is slow"
		if got := kinds(MakePlan(c)); got != "" {
			t.Errorf("%d MiB, a replica is slow: planned %q", mib, got)
		}
		for _, id := range []ids.RangeID{10, 11} {
			if lines := strings.Join(Explain(c, id), "\n"); strings.Count(lines, "a merge needs every replica, and c is slow") != 1 {
				t.Errorf("%d MiB, the explanation of range %d:\n%s", mib, id, lines)
			}
		}
	}
}
