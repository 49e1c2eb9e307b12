package records

import (
	"cmp"
	"context"
	"slices"

	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
)

// This file judges what rebalancing settings and rules mean for replicas, whichever call changes them.

// placementSettings are judged together, because a rule without a replication factor has the cluster's.
var (
	placementSettings = []string{setting.Balance, setting.Replication, setting.Paused, rule.SettingPrefix}
	placementScope    = scope{read: placementSettings, unchanged: placementSettings}
)

// safeReplicas is the least replication factor that survives the failure of a node.
const safeReplicas = 3

// plannerSettings returns some stored settings as placement reads them.
func plannerSettings(stored map[string][]byte) balancer.Settings {
	set, _ := placement.SettingsOf(balancer.Settings{}, stored[setting.Balance], nil) // invalid fields are ignored
	set.FollowMembers = string(stored[setting.Replication]) == setting.FollowMembers
	set.Rules = rule.FromSettings(stored)
	return set
}

// judgePlacement completes a draft that changes placementSettings, or refuses it.
func (s *Service) judgePlacement(ctx context.Context, d *draft, by setting.Caller, force, preview bool) error {
	if len(d.puts) == 0 {
		return nil
	}
	before, after := plannerSettings(d.before), plannerSettings(d.after)
	if what := losesRedundancy(before, after); what != "" && !by.Root {
		return refuse(codes.PermissionDenied,
			"permission denied: lowering the replication factor of %s below %d requires the root role", what, safeReplicas)
	}
	sameLayout := before.Replicas == after.Replicas && before.PlacementReplicas == after.PlacementReplicas &&
		before.FollowMembers == after.FollowMembers && slices.Equal(before.SpreadBy, after.SpreadBy)
	needsForecast := preview || !force // it is expensive, and a new leader needs seconds before it can make one
	if rule.IsChange(d.puts[0].Name) {
		if !needsForecast {
			return nil
		}
		return s.forecastRules(ctx, d, force)
	}
	if needsForecast && !sameLayout {
		if err := s.forecastSettings(ctx, d, before, after, force); err != nil {
			return err
		}
	}
	return notePauses(d, setting.PausedBy{User: by.User, Unix: s.Now().Unix()})
}

// losesRedundancy names something whose replication factor a change lowers below safeReplicas, or returns "". Removing a
// rule can do that too, because its keys then get the factor of a shorter prefix.
func losesRedundancy(before, after balancer.Settings) string {
	lowers := func(from, to int) bool {
		return cmp.Or(to, safeReplicas) < min(cmp.Or(from, safeReplicas), safeReplicas)
	}
	factor := func(set balancer.Settings, prefix string) int {
		if r := ruleOf(set.Rules, prefix); r != nil && r.Replicas > 0 {
			return r.Replicas
		}
		return set.Replicas
	}
	if lowers(before.Replicas, after.Replicas) {
		return "the cluster"
	}
	if lowers(before.PlacementReplicas, after.PlacementReplicas) {
		return "the placement group"
	}
	for _, r := range slices.Concat(before.Rules.All(), after.Rules.All()) {
		if lowers(factor(before, r.Prefix), factor(after, r.Prefix)) {
			return r.String()
		}
	}
	return ""
}

// mustFit refuses a change whose forecast has a shortfall of disk space. With force, it only warns: forecasts are estimates,
// and no move fills a disk anyway.
func mustFit(d *draft, shortfall string, force bool) error {
	if shortfall == "" {
		return nil
	}
	if !force {
		return refuse(codes.FailedPrecondition, "%s. Nothing was changed; use --force to move what fits", shortfall)
	}
	d.say("Warning: %s.", shortfall)
	return nil
}

func (s *Service) forecastRules(ctx context.Context, d *draft, force bool) error {
	p, err := s.Placement.Plan(ctx, &pontoonpb.PlanQuery{Rules: &pontoonpb.RuleQuery{Suppose: d.puts}})
	if err != nil {
		return err
	}
	d.effects.Lines = append(d.effects.Lines, p.GetRules().GetEffects()...)
	return mustFit(d, p.GetRules().GetShortfall(), force)
}

// forecastSettings says what a change means for the number of replicas and for fault tolerance.
func (s *Service) forecastSettings(ctx context.Context, d *draft, before, after balancer.Settings, force bool) error {
	p, err := s.Placement.Plan(ctx, &pontoonpb.PlanQuery{SupposeSettings: []*pontoonpb.SettingRecord{
		{Name: setting.Balance, Value: setting.ReadRebalancing(d.after).Value()},
		{Name: setting.Replication, Value: d.after[setting.Replication]},
	}})
	if err != nil {
		return err
	}
	if err := mustFit(d, p.Shortfall, force); err != nil {
		return err
	}
	replicas := defaultFactor(p.Nodes, after)
	describeFactor(d, defaultFactor(p.Nodes, before), replicas, after.Rules)
	d.effects.Lines = append(d.effects.Lines, overview.ToleranceChange(p.FaultTolerance, p.FaultToleranceAfter)...)
	switch replicas {
	case 1:
		d.say("With one replica, a disk failure loses data.")
	case 2:
		d.say("With two replicas, a range is unavailable while either of its nodes is down.")
	}
	if slices.Equal(before.SpreadBy, after.SpreadBy) {
		return nil
	}
	for _, name := range after.SpreadBy { // a typo would end the spreading of replicas
		hasLabel := func(n *pontoonpb.NodeStanding) bool {
			return n.GetNode().GetLabels()[name] != "" && n.GetNode().GetState() != pontoonpb.NodeState_NODE_GONE
		}
		if !slices.ContainsFunc(p.Nodes, hasLabel) {
			d.say("Warning: no node has the label %q, so replicas will not be spread by it. See pontoon node list -o wide.", name)
		}
	}
	return nil
}

// defaultFactor returns the number of replicas that some nodes give the keys without a rule.
func defaultFactor(nodes []*pontoonpb.NodeStanding, set balancer.Settings) int {
	c := balancer.Cluster{Settings: set}
	c.Settings.Rules = nil
	for _, m := range nodes {
		r := m.GetNode()
		c.Nodes = append(c.Nodes, balancer.Node{
			Labels: r.GetLabels(), State: balancer.NodeState(r.GetState()), Expected: r.GetDiskId() == 0 && m.GetReplicas() == 0,
		})
	}
	voters, _ := c.Voters()
	return voters
}

// describeFactor says the cluster's replication factor before and after a change, and which rules override it.
func describeFactor(d *draft, now, after int, rules *rule.Set) {
	overriding := slices.DeleteFunc(slices.Clone(rules.All()), func(r *rule.Rule) bool { return r.Replicas == 0 })
	name := "Replication factor"
	if len(overriding) > 0 {
		name = "Default replication factor"
	}
	d.say("%s: %d now, %d afterwards.", name, now, after)
	for _, r := range overriding {
		keys := "its keys"
		if r.Prefix == "" {
			keys = "all keys that have no other rule"
		}
		d.say("The rule for %v overrides it with %d for %s.", r, r.Replicas, keys)
	}
}
