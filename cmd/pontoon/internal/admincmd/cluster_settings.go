package admincmd

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newClusterSettingsCommand() *cobra.Command {
	var (
		o     = cli.ChangeOptions{Needs: cli.OperatorRole}
		force bool
	)
	cmd := &cobra.Command{
		Use:   "settings [NAME=VALUE…]",
		Short: "Show or change cluster-wide settings",
		Long: `Show or change cluster-wide settings. The rebalancing settings appear here as a single entry; use
pontoon balance settings to view their descriptions and change them.`,
		Example: "  pontoon cluster settings\n  pontoon cluster settings -o json",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
					resp, err := a.Settings(ctx, &pontoonpb.SettingsRequest{})
					return clusterSettingsOf(resp), err
				})
			}
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				return setCluster(ctx, &o, cmd, a, args, force)
			})
		},
	}
	o.RegisterShowOrChange(cmd)
	cmd.Flags().BoolVar(&force, "force", false, forceFitUsage)
	return cmd
}

func setCluster(ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, a *cli.Conn, changes []string, force bool) error {
	var rules []*pontoonpb.SettingRecord
	for _, change := range changes {
		name, value, ok := strings.Cut(change, "=")
		switch {
		case !ok || name == "":
			return cli.Usagef("invalid setting %q: expected NAME=VALUE", change)
		case name == setting.Balance:
			return cli.Usagef("use pontoon balance settings to change individual rebalancing settings")
		case rule.IsChange(name):
			rules = append(rules, &pontoonpb.SettingRecord{Name: name, Value: []byte(value)})
		}
		if err := setting.Check(name, []byte(value)); err != nil { // before any of the changes is made
			return err
		}
		if rule.ImpliesFallback(name, []byte(value)) {
			return fmt.Errorf(`invalid value of the setting %q: a rule that excludes nodes must state "fallback"; use pontoon rule set`, name)
		}
		supposed := &pontoonpb.PlanQuery{SupposeSettings: []*pontoonpb.SettingRecord{{Name: name, Value: []byte(value)}}}
		if o.DryRun { // an operator may change only some settings
			if _, err := a.QueryPlan(ctx, supposed); err != nil {
				return err
			}
		}
		fmt.Fprintf(cmd.OutOrStdout(), "%s will be set to %q.\n", name, value)
		warnOfSetting(cmd.OutOrStdout(), name, value)
		if name == setting.Replication {
			p, err := a.QueryPlan(ctx, supposed)
			if err != nil {
				return err
			}
			if err := mustFit(cmd.OutOrStdout(), p.Shortfall, force); err != nil {
				return err
			}
			printLines(cmd.OutOrStdout(), overview.ToleranceChange(p.FaultTolerance, p.FaultToleranceAfter)...)
		}
	}
	if rules != nil {
		preview, err := queryRules(ctx, a, rules)
		if err == nil {
			err = mustFit(cmd.OutOrStdout(), preview.Shortfall, force)
		}
		if err != nil {
			return err
		}
		printLines(cmd.OutOrStdout(), preview.GetEffects()...)
	}
	if ok, err := o.Agreed(cmd); !ok {
		return err
	}
	for _, change := range changes {
		name, value, _ := strings.Cut(change, "=")
		if _, err := a.SettingPut(
			ctx, &pontoonpb.SettingRecord{Name: name, Value: []byte(value), Force: force},
		); err != nil {
			return err
		}
	}
	fmt.Fprintln(cmd.OutOrStdout(), "Done.")
	return nil
}

// mustFit makes a preview fail as SettingPut would for a shortfall of disk space. If force is set, it only warns.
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

// warnOfSetting warns of a change that disrupts an adoption, or has no effect. The cluster stores a setting of any name.
func warnOfSetting(w io.Writer, name, value string) {
	if gate.IsClosedSetting(name) {
		printLines(w, "Warning: this setting keeps clients out of a prefix until its adoption is cut. If you change it, the adoption "+
			"cannot continue, and a running adopter may overwrite their writes. Use pontoon adopt cut or abort instead.")
	}
	if setting.RecordOf(name) != setting.Custom {
		return
	}
	text := fmt.Sprintf("Warning: Pontoon does not read the cluster setting %q, so this has no effect.", name)
	if f := setting.Named(name); f != nil {
		text += fmt.Sprintf(" Use pontoon balance settings %s instead.", cli.ShellQuote(f.Name+"="+value))
	}
	printLines(w, text)
}

// clusterSettings is the output of cluster settings. Values that are JSON are printed as JSON, others as
// text.
type clusterSettings map[string]any

func clusterSettingsOf(resp *pontoonpb.SettingsResponse) clusterSettings {
	out := clusterSettings{}
	for _, s := range resp.GetSettings() {
		if json.Valid(s.Value) {
			out[s.Name] = json.RawMessage(s.Value)
		} else {
			out[s.Name] = string(s.Value)
		}
	}
	return out
}

func (s clusterSettings) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"SETTING", "VALUE"})
	for _, name := range slices.Sorted(maps.Keys(s)) {
		t.Row(name, fmt.Sprintf("%s", s[name]))
	}
	if err := t.End(); err != nil || s[setting.Replication] != setting.FollowMembers {
		return err
	}
	_, err := fmt.Fprintln(w, "\nreplication=members: as in etcd, each member adds a replica, up to 5 or the rebalancing "+
		"setting replicas. Nodes added with --join do not count.")
	return err
}
