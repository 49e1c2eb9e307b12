package records

import (
	"context"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/control"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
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
	set, _ := control.SettingsOf(balancer.Settings{}, stored[setting.Balance], nil) // invalid fields are ignored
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
	sameLayout := before.Replicas == after.Replicas && before.PlacementReplicas == after.PlacementReplicas &&
		before.FollowMembers == after.FollowMembers && slices.Equal(before.SpreadBy, after.SpreadBy)
	changesRules := rule.IsChange(d.puts[0].Name)
	if !by.Root && (changesRules || !sameLayout) {
		if err := s.mustKeepRedundancy(ctx, before, after); err != nil {
			return err
		}
	}
	needsForecast := preview || !force // it is expensive, and a new leader needs seconds before it can make one
	if changesRules {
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

// mustKeepRedundancy refuses a change that lowers a replication factor below safeReplicas, with the present nodes or with any
// number of them. A higher setting can do that too, because too few nodes for it get an odd number of replicas. So can the
// removal of a rule, whose keys then get the factor of a shorter prefix.
func (s *Service) mustKeepRedundancy(ctx context.Context, before, after balancer.Settings) error {
	p, err := s.Placement.Plan(ctx, &pontoonpb.PlanQuery{})
	if err != nil {
		return err
	}
	spanAt := func(prefix string) *ids.Descriptor {
		return &ids.Descriptor{Span: ids.UserSpan([]byte(prefix), []byte(prefix+"\x00"))}
	}
	affected := map[string]*ids.Descriptor{"the cluster": {Span: ids.SystemSpan}, "the placement group": {ID: ids.PlacementRange}}
	for _, r := range slices.Concat(before.Rules.All(), after.Rules.All()) {
		affected[r.String()] = spanAt(r.Prefix)
	}
	// These are enough for any factor, and do not count as members.
	plenty := slices.Repeat([]balancer.Node{{Labels: map[string]string{ids.JoinedLabel: "true"}}}, rule.ReplicasMax)
	for _, nodes := range [][]balancer.Node{plenty, plannerNodes(p.Nodes)} {
		from := (&balancer.Cluster{Nodes: nodes, Settings: before}).Factors()
		to := (&balancer.Cluster{Nodes: nodes, Settings: after}).Factors()
		for _, what := range slices.Sorted(maps.Keys(affected)) {
			if d := affected[what]; to.Of(d) < min(from.Of(d), safeReplicas) {
				return refuse(codes.PermissionDenied, "permission denied: lowering the replication factor of %s from %d to %d "+
					"requires the root role", what, from.Of(d), to.Of(d))
			}
		}
	}
	return nil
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

func plannerNodes(standings []*pontoonpb.NodeStanding) (nodes []balancer.Node) {
	for _, m := range standings {
		r := m.GetNode()
		nodes = append(nodes, balancer.Node{
			Labels: r.GetLabels(), State: balancer.NodeState(r.GetState()), Expected: r.GetDiskId() == 0 && m.GetReplicas() == 0,
		})
	}
	return nodes
}

// defaultFactor returns the number of replicas that some nodes give the keys without a rule.
func defaultFactor(nodes []*pontoonpb.NodeStanding, set balancer.Settings) int {
	set.Rules = nil
	voters, _ := (&balancer.Cluster{Nodes: plannerNodes(nodes), Settings: set}).Voters()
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
