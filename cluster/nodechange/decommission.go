package nodechange

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/control"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// checkDecommission judges whether the other nodes can take over all replicas.
func (c *change) checkDecommission(ctx context.Context) error {
	for _, n := range c.nodes {
		if !n.Live {
			silent := humanize.Duration(time.Duration(n.SilentMs) * time.Millisecond)
			c.reject(fmt.Sprintf("%s has been unreachable for %s: restart it, or pass --lost if it has failed permanently",
				c.name(n.Node.Id), silent), 0)
			return nil
		}
	}
	named := c.named()
	cannot := "cannot decommission " + c.names(named) + ": "
	if _, live := countStaying(c.preview, named); live == 0 {
		c.reject(cannot+"no other live node would remain; add one first", 0)
		return nil
	}
	settings, err := c.settings(ctx)
	if err != nil {
		return err
	}
	c.noteFactor(settings)
	if err := checkReplicasKept(c.preview, named, settings); err != nil && !c.request.Force {
		c.refuse(cannot+err.Error(), 0)
	}
	if c.request.BestEffort {
		return nil // the effects already say what cannot move
	}
	if shortfall := c.preview.Shortfall; shortfall != "" {
		c.refuse(cannot+shortfall+". Nothing was changed; use --no-wait to move what fits", settleTime)
	}
	if len(c.preview.Stuck) > 0 {
		stuck := c.preview.Stuck[0]
		c.refuse(fmt.Sprintf("cannot move the replica of range %d off %s: %s. Nothing was changed; use --no-wait to start anyway",
			stuck.RangeId, c.name(stuck.Node), cmp.Or(stuck.Reason, "no other node can take it")), settleTime)
	}
	return nil
}

// settings returns the current cluster settings by name.
func (c *change) settings(ctx context.Context) (map[string][]byte, error) {
	resp, err := c.Cluster.Settings(ctx, &pontoonpb.SettingsRequest{Linearizable: true})
	if err != nil {
		return nil, err
	}
	values := map[string][]byte{}
	for _, s := range resp.Settings {
		values[s.Name] = s.Value
	}
	return values, nil
}

// countStaying counts the voting nodes that remain after a decommission, and the live ones among them.
func countStaying(preview *pontoonpb.PlanReply, named []uint64) (staying, live int) {
	for _, s := range preview.GetNodes() {
		n := s.GetNode()
		leaves := n.GetState() >= pontoonpb.NodeState_NODE_LEAVING || slices.Contains(named, n.GetId())
		if leaves || ids.IsLearner(n.GetLabels()) {
			continue
		}
		staying++
		if s.Live {
			live++
		}
	}
	return staying, live
}

// checkReplicasKept returns an error if a decommission would cost keys the replicas that a rule or the replicas setting
// asks for. The default factor may shrink with the cluster, but not because some of the remaining nodes are down.
func checkReplicasKept(preview *pontoonpb.PlanReply, named []uint64, settings map[string][]byte) error {
	staying, live := countStaying(preview, named)
	set, _ := control.SettingsOf(balancer.Settings{}, settings[setting.Balance], nil) // the cluster ignores invalid values too
	rules := rule.FromSettings(settings).All()
	if !slices.ContainsFunc(rules, func(r *rule.Rule) bool { return r.Prefix == "" }) {
		rules = append(rules, &rule.Rule{})
	}
	for _, r := range rules {
		wanted := cmp.Or(r.Replicas, set.Replicas, min(staying, 3))
		if live >= wanted || keepsReplicas(preview, r.Prefix, live) {
			continue
		}
		source, command := "the replication factor", "balance settings"
		if r.Replicas > 0 {
			source, command = "the rule for "+r.String(), "rule set"
		}
		return fmt.Errorf("%s asks for %d replicas, but only %s would remain. Nothing was changed; add or restart nodes, "+
			"lower the replicas with pontoon %s, or pass --force as root", source, wanted, humanize.Count(live, "live node"), command)
	}
	return nil
}

// keepsReplicas reports whether a preview shows that a prefix loses no replicas, and that the live nodes can hold them
// all. A preview also counts the replicas on unreachable nodes, which could then never be replaced.
func keepsReplicas(preview *pontoonpb.PlanReply, prefix string, live int) bool {
	now, after := preview.GetFaultTolerance().GetRules(), preview.GetFaultToleranceAfter().GetRules()
	i := slices.IndexFunc(now, func(r *pontoonpb.RuleTolerance) bool { return r.Prefix == prefix })
	if i < 0 || len(after) != len(now) {
		return false
	}
	return rule.ReplicaLoss(now[i], after[i]) == "" && int(after[i].Replicas) <= live
}

func (c *change) noteFactor(settings map[string][]byte) {
	if set, _ := control.SettingsOf(balancer.Settings{}, settings[setting.Balance], nil); set.Replicas > 0 {
		return // the factor is fixed, so any node can replace these
	}
	if note := factorNote(c.preview.Nodes, c.request, c.preview.GetFaultTolerance().GetRules()); note != "" {
		c.verdict.Effects = append(c.verdict.Effects, note)
	}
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
	if len(rules) > 0 && int(rules[0].Factor) != before { // a rule fixes the factor, or it does not follow the members
		return ""
	}
	return fmt.Sprintf("With replicas=auto, removing %s lowers the replication factor from %d to %d, and --join does not raise it again. "+
		"To keep it, first run pontoon balance settings replicas=%[2]d.", strings.Join(names, ", "), before, after)
}
