package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newFinishUpgradeCommand() *cobra.Command {
	var o cli.ChangeOptions
	cmd := &cobra.Command{
		Use:   "finish-upgrade",
		Short: "Finalize a rolling upgrade and enable the new release's features",
		Long: `Finalize a rolling upgrade after all nodes run the new release. This enables the release's new features.

Until then, you can roll back one node at a time, and operations that the previous release could not read are
rejected. Afterwards, rollback is no longer possible: the only way to downgrade is to restore a backup into a
new cluster.`,
		Example: "  pontoon cluster finish-upgrade --dry-run     # preview the changes\n  pontoon cluster finish-upgrade",
		Args:    cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				return finishUpgrade(ctx, &o, cmd, a)
			})
		},
	}
	o.RegisterWithResult(cmd, false)
	return cmd
}

// reportsWithin is how long nodes may take to report to a new placement leader.
const reportsWithin = 8 * time.Second

// reportedPlan returns the plan when all nodes have reported. Before that, a placement leader that has just
// begun knows no versions. Unreachable nodes are waited for only if all is set, and only for a while.
func reportedPlan(ctx context.Context, a *cli.Conn, all bool) (*pontoonpb.PlanReply, error) {
	missing := func(n *pontoonpb.NodeStanding) bool {
		return n.GetNode().GetState() != pontoonpb.NodeState_NODE_GONE && n.GetNode().GetDiskId() != 0 &&
			n.GetCapacityBytes() == 0 && (all || n.GetLive())
	}
	for end := time.Now().Add(reportsWithin); ; {
		p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{})
		if err != nil || time.Now().After(end) || !slices.ContainsFunc(p.Nodes, missing) {
			return p, err
		}
		if !clock.Sleep(ctx, time.Second/5) {
			return p, ctx.Err()
		}
	}
}

func finishUpgrade(ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, a *cli.Conn) error {
	p, err := reportedPlan(ctx, a, true)
	if err != nil {
		return err
	}
	out, v := cmd.OutOrStdout(), newUpgradeView(a, p)
	o.Result.Set("versions", v.Versions)
	o.Result.Set("features", append([]string{}, v.Unfinished...))
	switch {
	case p.UnfinishedWhy != "":
		if len(v.Versions) > 1 { // the reason names only the first obstacle
			fmt.Fprintf(cmd.ErrOrStderr(), "The nodes run %s.\n", v.versionText())
		}
		return fmt.Errorf("cannot finalize the upgrade yet: %s", p.UnfinishedWhy)
	case len(v.Unfinished) == 0 && len(v.Versions) > 1:
		return fmt.Errorf("cannot finalize the upgrade yet: the nodes run %s; upgrade all nodes first", v.versionText())
	case len(v.Unfinished) == 0:
		fmt.Fprintln(out, "Nothing to finalize: all features of this release are already enabled.")
		return nil
	}
	fmt.Fprintf(out, "The nodes run %s.\n", v.versionText())
	fmt.Fprintf(out, "These features will be enabled: %s.\n", strings.Join(v.Unfinished, ", "))
	fmt.Fprintln(out, "Afterwards, you can return to a release that lacks them only by restoring a backup into a new cluster.")
	if ok, err := o.Agreed(cmd); !ok {
		return err
	}
	if _, err := a.FinishUpgrade(ctx, &pontoonpb.FinishUpgrade{}); err != nil {
		return err
	}
	fmt.Fprintln(out, "The upgrade is finalized.")
	return nil
}

// upgradeView shows which versions the nodes run, and which features wait for the upgrade to be finalized.
type upgradeView struct {
	Versions   map[string][]string `json:"versions,omitempty"` // names of the nodes, by version
	Unfinished []string            `json:"unfinishedUpgrade,omitempty"`
	Silent     []string            `json:"silentNodes,omitempty"` // with the versions of their last reports
	Unheard    []string            `json:"nodesWithoutReport,omitempty"`
}

// earlierRelease is the version of nodes that do not say theirs.
const earlierRelease = "an earlier release"

func newUpgradeView(a *cli.Conn, p *pontoonpb.PlanReply) *upgradeView {
	v := &upgradeView{Versions: map[string][]string{}, Unfinished: p.GetUnfinished()}
	for _, n := range p.GetNodes() {
		name := a.NodeName(n.GetNode().GetId())
		if n.GetNode().GetState() == pontoonpb.NodeState_NODE_GONE {
			continue
		}
		if !n.GetLive() {
			v.Silent = append(v.Silent, name)
		}
		if n.GetCapacityBytes() == 0 {
			v.Unheard = append(v.Unheard, name)
			continue
		}
		version := cmp.Or(n.GetVersion(), earlierRelease)
		v.Versions[version] = append(v.Versions[version], name)
	}
	return v
}

// versionText lists the versions, with their nodes if there are several.
func (v *upgradeView) versionText() string {
	var parts []string
	for _, version := range slices.Sorted(maps.Keys(v.Versions)) {
		nodes := v.Versions[version]
		slices.Sort(nodes)
		if len(v.Versions) > 1 {
			version += " on " + strings.Join(nodes, " ")
		}
		parts = append(parts, version)
	}
	return strings.Join(parts, ", ")
}

func (v *upgradeView) Print(w io.Writer, output string) error {
	switch output {
	case "json":
		return cli.WriteJSON(w, v)
	case "text":
	default:
		return cli.Usagef("invalid --output %q: expected text or json", output)
	}
	if len(v.Versions) > 0 {
		fmt.Fprintf(w, "The nodes run %s.\n", v.versionText())
	}
	for _, name := range v.Silent {
		text := "showing its last known version"
		if slices.Contains(v.Unheard, name) {
			text = "its version is unknown"
		}
		fmt.Fprintf(w, "%s is unreachable: %s.\n", name, text)
	}
	for _, name := range v.Unheard {
		if !slices.Contains(v.Silent, name) {
			fmt.Fprintf(w, "%s has not reported its version yet; retry in a few seconds.\n", name)
		}
	}
	switch {
	case len(v.Versions) > 1:
		fmt.Fprintln(w, "A rolling upgrade is in progress. Rollback is still possible.")
	case len(v.Unfinished) > 0:
		fmt.Fprintln(w, "The upgrade is not finalized. Run pontoon cluster finish-upgrade once you no longer need to roll back.")
	}
	return nil
}
