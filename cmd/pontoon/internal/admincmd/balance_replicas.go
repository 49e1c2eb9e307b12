package admincmd

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const (
	replicasSetting = "replicas"
	// autoReplicas makes the replication factor follow the members. The cluster stores it as the absence of
	// replicasSetting, together with placement.ReplicationSetting.
	autoReplicas = "auto"
)

// replication is the configuration that determines the replication factor.
type replication struct {
	set     settingsOfBalance
	ignored []error // the invalid stored values, which are not in set
	follows bool    // see placement.ReplicationSetting
}

// printIgnored announces that writing the settings back removes the invalid ones.
func (r replication) printIgnored(w io.Writer) {
	for _, err := range r.ignored {
		printLines(w, fmt.Sprintf("A stored value will be removed: %v.", err))
	}
}

// text is like settingsOfBalance.text, but shows the default replication factor that applies to this cluster.
func (r replication) text(info *setting.Field) string {
	return r.set.text(r.withDefault(info))
}

func (r replication) withDefault(info *setting.Field) *setting.Field {
	if info.Name != replicasSetting || !r.follows {
		return info
	}
	auto := *info
	auto.DefaultText = autoReplicas
	return &auto
}

// change is settingsOfBalance.change, and also accepts replicas=auto. The value that is shown changes nothing, so that
// saved output does not turn defaults into settings.
func (r *replication) change(info *setting.Field, text string) error {
	if text != "" && text == r.text(info) {
		return nil
	}
	if info.Name == replicasSetting && text == autoReplicas {
		r.follows, text = true, ""
	}
	return r.set.change(info, text)
}

// settings returns the settings as placement reads them.
func (r replication) settings() (balancer.Settings, error) {
	raw, err := json.Marshal(r.set)
	if err != nil {
		return balancer.Settings{}, err
	}
	return placement.SettingsOf(balancer.Settings{FollowMembers: r.follows}, raw, nil)
}

func followMembers() *pontoonpb.SettingRecord {
	return &pontoonpb.SettingRecord{Name: placement.ReplicationSetting, Value: []byte(placement.FollowMembers)}
}

// previewReplicas prints what a change of the settings means for copies and fault tolerance, if anything.
func previewReplicas(ctx context.Context, a *cli.Conn, w io.Writer, before balancer.Settings, wanted replication, force bool) error {
	after, _ := wanted.settings()
	if before.Replicas == after.Replicas && before.PlacementReplicas == after.PlacementReplicas &&
		before.FollowMembers == after.FollowMembers && slices.Equal(before.SpreadBy, after.SpreadBy) {
		return nil
	}
	raw, err := json.Marshal(wanted.set)
	if err != nil {
		return err
	}
	supposed := []*pontoonpb.SettingRecord{{Name: cli.BalanceSetting, Value: raw}}
	if wanted.follows {
		supposed = append(supposed, followMembers())
	}
	p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{SupposeSettings: supposed})
	if err != nil {
		return err
	}
	if err := mustFit(w, p.Shortfall, force); err != nil {
		return err
	}
	var c balancer.Cluster
	for _, m := range p.GetNodes() {
		r := m.GetNode()
		c.Nodes = append(c.Nodes, balancer.Node{
			Labels: r.GetLabels(), State: balancer.NodeState(r.GetState()),
			Expected: r.GetDiskId() == 0 && m.GetReplicas() == 0,
		})
	}
	c.Settings = before
	copiesNow, _ := c.Voters()
	c.Settings = after
	copies, _ := c.Voters()
	if err := printFactors(ctx, a, w, copiesNow, copies); err != nil {
		return err
	}
	for _, line := range overview.ToleranceChange(p.FaultTolerance, p.FaultToleranceAfter) {
		fmt.Fprintln(w, term.Printable(line))
	}
	switch copies {
	case 1:
		fmt.Fprintln(w, "With one replica, a disk failure loses data.")
	case 2:
		fmt.Fprintln(w, "With two replicas, a range is unavailable while either of its nodes is down.")
	}
	return nil
}

// forceFitUsage describes the flag that overrides mustFit. Forecasts are estimates, and no move fills a disk anyway.
const forceFitUsage = "make the change even if its replicas may not fit on the disks"

// mustFit rejects a command whose preview has a shortfall of disk space. If force is set, it only warns.
func mustFit(w io.Writer, shortfall string, force bool) error {
	if shortfall == "" {
		return nil
	}
	if force {
		printLines(w, "Warning: "+shortfall+".")
		return nil
	}
	return fmt.Errorf("%s. Nothing was changed; use --force to move what fits", term.Printable(shortfall))
}

// printFactors prints the cluster's replication factor before and after a change, and the rules that override it.
func printFactors(ctx context.Context, a *cli.Conn, w io.Writer, now, after int) error {
	values, err := a.SettingValues(ctx, cli.ToShow)
	if err != nil {
		return err
	}
	name, overrides := "Replication factor", []string(nil)
	for _, r := range rule.FromSettings(values).All() {
		if r.Replicas == 0 {
			continue
		}
		keys := "its keys"
		if r.Prefix == "" {
			keys = "all keys that have no other rule"
		}
		name = "Default replication factor"
		overrides = append(overrides, fmt.Sprintf("The rule for %v overrides it with %d for %s.", r, r.Replicas, keys))
	}
	fmt.Fprintf(w, "%s: %d now, %d afterwards.\n", name, now, after)
	printLines(w, overrides...)
	return nil
}
