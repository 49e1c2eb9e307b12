package node

import (
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func (o *operated) verdict(set *pontoonpb.SetNodeState) *pontoonpb.NodeVerdict {
	return checked(o.admin().Plan(o.ctx, &pontoonpb.PlanQuery{Suppose: set})).Verdict
}

// wantRefused requires the same refusal from the preview of a change and from the change itself.
func (o *operated) wantRefused(set *pontoonpb.SetNodeState, want string) {
	o.t.Helper()
	if verdict := o.verdict(set); !strings.Contains(verdict.Refusal, want) || verdict.SafeToStop {
		o.t.Errorf("the verdict on %v is %v, want %q", set, verdict, want)
	}
	_, err := o.admin().NodeState(o.ctx, set)
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), want) {
		o.t.Errorf("%v returns %v, want %q", set, err, want)
	}
}

// TestNodeChangesAreJudged follows the verdicts on one node while another fails.
func TestNodeChangesAreJudged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "abc", nil)
		failing, node := uint64(o.ms[0].n.ID()), uint64(o.ms[1].n.ID())
		o.wantRefused(&pontoonpb.SetNodeState{Node: node, State: pontoonpb.NodeState_NODE_LEAVING}, "asks for 3 replicas")

		drain := &pontoonpb.SetNodeState{Node: node, State: pontoonpb.NodeState_NODE_DRAINING}
		if verdict := o.verdict(drain); verdict.Refusal != "" || verdict.SafeToStop {
			t.Errorf("before the drain: %v", verdict)
		}
		checked(o.admin().NodeState(o.ctx, drain))
		o.await("it is safe to stop", time.Minute, func() bool { return o.verdict(drain).SafeToStop })

		o.ms[0].stop()
		time.Sleep(10 * time.Second)
		o.wantRefused(drain, "is drained; run")
		o.setState(node, pontoonpb.NodeState_NODE_UP)
		o.wantRefused(drain, "Nothing was changed")
		checked(o.admin().NodeState(o.ctx, &pontoonpb.SetNodeState{Node: failing, State: pontoonpb.NodeState_NODE_GONE}))
	})
}

// TestConcurrentDecommissions: two nodes get a request each at the same moment. Either one alone is safe.
func TestConcurrentDecommissions(t *testing.T) {
	for zones, bothFit := range map[string]bool{"aaaa": false, "aaaaa": true} {
		synctest.Test(t, func(t *testing.T) {
			o := operate(t, zones, nil)
			time.Sleep(time.Minute)
			var errs [2]error
			var requests sync.WaitGroup
			for i := range errs {
				set := &pontoonpb.SetNodeState{Node: uint64(o.ms[i].n.ID()), State: pontoonpb.NodeState_NODE_LEAVING}
				requests.Go(func() { _, errs[i] = o.ms[2+i].n.Admin().NodeState(o.ctx, set) })
			}
			requests.Wait()
			if accepted := errs[0] == nil && errs[1] == nil; accepted != bothFit || errs[0] != nil && errs[1] != nil {
				t.Fatalf("with %d nodes, the requests return %v", len(zones), errs)
			}
			time.Sleep(2 * time.Minute)
			for i, err := range errs {
				if err != nil && status.Code(err) != codes.FailedPrecondition {
					t.Errorf("got %v, want a refusal", err)
				}
				if stays := o.isMember(uint64(o.ms[i].n.ID())); stays != (err != nil) {
					t.Errorf("the request returned %v, and the node is a member: %v", err, stays)
				}
				if err == nil {
					o.awaitRemoval(o.ms[i])
				}
			}
			if replicas := o.at("k").Range.Replicas; len(replicas) != 3 {
				t.Errorf("got the replicas %v, want 3", replicas)
			}
		})
	}
}

// TestPlanRespectsPinnedLeader: the plan that an operator sees lists no transfer that a pin prevents.
func TestPlanRespectsPinnedLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "abc", func(c *Config) { c.LeaderPolicy = LeadersGathered })
		time.Sleep(time.Minute)
		r := o.at("k")
		to := r.Range.Replicas[0].Node
		if to == r.Leader {
			to = r.Range.Replicas[1].Node
		}
		checked(o.admin().RangeTransfer(o.ctx, &pontoonpb.RangeTransferRequest{RangeId: r.Range.Id, To: to, PinSeconds: 3600}))
		time.Sleep(time.Minute)
		plan := checked(o.admin().Plan(o.ctx, &pontoonpb.PlanQuery{History: true}))
		if len(plan.Steps) > 0 || plan.History.State != "at-rest" {
			t.Errorf("the plan is %s, with the steps %v", plan.History.Text, plan.Steps)
		}
	})
}

// TestFixedFactorNeedsNoAdvice: once an operator has followed the advice of a removal, the advice is gone.
func TestFixedFactorNeedsNoAdvice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "aaaaa", func(c *Config) { c.Replicas = 0 })
		removal := &pontoonpb.SetNodeState{Node: uint64(o.ms[1].n.ID()), State: pontoonpb.NodeState_NODE_GONE}
		o.ms[1].stop()
		time.Sleep(10 * time.Second)
		advises := func() bool {
			return strings.Contains(strings.Join(o.verdict(removal).Effects, " "), "balance settings replicas=5")
		}
		if !advises() {
			t.Errorf("the verdict does not say how to keep five replicas: %v", o.verdict(removal))
		}
		checked(o.admin().SettingPut(o.ctx, &pontoonpb.SettingRecord{Name: "balance", Value: []byte(`{"replicas":5}`)}))
		if verdict := o.verdict(removal); advises() || verdict.Refusal != "" {
			t.Errorf("with replicas=5, the verdict is %v", verdict)
		}
	})
}
