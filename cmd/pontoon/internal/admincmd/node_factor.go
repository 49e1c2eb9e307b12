package admincmd

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// checkReplicasKept returns an error if a decommission would cost keys the replicas that a rule or the replicas setting
// asks for. The default factor may shrink with the cluster, but not because some of the remaining nodes are down.
func checkReplicasKept(preview *pontoonpb.PlanReply, leaving []uint64, settings map[string][]byte) error {
	staying, live := 0, 0
	for _, s := range preview.GetNodes() {
		if n := s.GetNode(); n.GetState() < pontoonpb.NodeState_NODE_LEAVING && !ids.IsLearner(n.GetLabels()) &&
			!slices.Contains(leaving, n.GetId()) {
			staying++
			if s.Live {
				live++
			}
		}
	}
	set, _ := placement.SettingsOf(balancer.Settings{}, settings[placement.BalanceSetting], nil) // the cluster ignores invalid values too
	rules := rule.FromSettings(settings).All()
	if ruleFor(rules, "") == nil {
		rules = append(rules, &rule.Rule{})
	}
	for _, r := range rules {
		wanted := cmp.Or(r.Replicas, set.Replicas, min(staying, 3))
		if live >= wanted || keepsReplicas(preview, r.Prefix) {
			continue
		}
		source, command := "the replication factor", "balance settings"
		if r.Replicas > 0 {
			source, command = "the rule for "+r.String(), "rule set"
		}
		return fmt.Errorf("%s asks for %d replicas, but only %s would remain. Nothing was changed; add or restart nodes, "+
			"lower the replicas with pontoon %s, or pass --force", source, wanted, humanize.Count(live, "live node"), command)
	}
	return nil
}

// keepsReplicas reports whether a preview shows that a prefix loses no replicas.
func keepsReplicas(preview *pontoonpb.PlanReply, prefix string) bool {
	now, after := preview.GetFaultTolerance().GetRules(), preview.GetFaultToleranceAfter().GetRules()
	i := slices.IndexFunc(now, func(r *pontoonpb.RuleTolerance) bool { return r.Prefix == prefix })
	return i >= 0 && len(after) == len(now) && rule.ReplicaLoss(now[i], after[i]) == ""
}

// factorNote warns that removing a node lowers a replication factor that follows the members, since a
// replacement started with --join would not raise it again. It is empty if the removal has no such effect.
func factorNote(nodes []*pontoonpb.NodeStanding, set *pontoonpb.SetNodeState, rules []*pontoonpb.RuleTolerance) string {
	if balancer.NodeState(set.GetState()) < balancer.Leaving {
		return ""
	}
	now := balancer.Cluster{Settings: balancer.Settings{FollowMembers: true}}
	replaced, names := now, []string{}
	for _, s := range nodes {
		n := balancer.Node{State: balancer.NodeState(s.GetNode().GetState()), Labels: s.GetNode().GetLabels()}
		now.Nodes = append(now.Nodes, n)
		if s.GetNode().GetId() == set.GetNode() || slices.Contains(set.GetOthers(), s.GetNode().GetId()) {
			names = append(names, cmp.Or(s.GetNode().GetName(), ids.NodeID(s.GetNode().GetId()).String()))
			n.Labels = map[string]string{ids.JoinedLabel: "true"}
		}
		replaced.Nodes = append(replaced.Nodes, n)
	}
	before, _ := now.Voters()
	after, _ := replaced.Voters()
	// In a cluster of two, the next node that joins raises the factor to three anyway.
	if after >= before || before < 3 {
		return ""
	}
	if len(rules) > 0 && int(rules[0].Factor) != before { // the factor is fixed
		return ""
	}
	if len(names) > 1 {
		return fmt.Sprintf("With replicas=auto, removing these nodes lowers the replication factor from %d to %d: "+
			"add their replacements with etcdctl member add, not with --join.", before, after)
	}
	return fmt.Sprintf("%s is one of %d members. With replicas=auto, removing it lowers the replication factor "+
		"to %d: add its replacement with etcdctl member add, not with --join.", names[0], before, after)
}
