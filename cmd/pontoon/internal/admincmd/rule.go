package admincmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/rule/rulefile"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newRuleCommand() *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:   "rule",
		Short: "Manage placement rules",
		Long: `Manage placement rules. A rule sets the replication factor, the eligible nodes and the preferred leaders of
a key prefix. A key follows the rule with the longest matching prefix, and the empty prefix matches all keys.`,
	}, newRuleListCommand(), newRuleSetCommand(), newRuleRemoveCommand())
}

func newRuleSetCommand() *cobra.Command {
	var (
		o    ruleOptions
		r    rule.Rule
		file string
	)
	cmd := &cobra.Command{
		Use:   "set PREFIX | --tenant NAME | --file FILE",
		Short: "Add or replace placement rules",
		Long: `Add a placement rule, or replace the one with the same prefix. A rule inherits nothing from shorter
prefixes. Replicas move in the background; follow them with pontoon rule list.

Labels are NAME=VALUE. A node matches --require or --leaders if it has one of the given values of each name.
A node that --require or --forbid excludes gets no new replica, even if a range then stays under-replicated,
unless the rule has --fallback.

A file has the format of pontoon rule list -o yaml. It is applied atomically, and rules that it does not
name are kept.`,
		Example: `  pontoon rule set /registry/events/ --replicas 3 --require role=events
  pontoon rule set "" --replicas 5 --forbid role=events --dry-run
  pontoon rule set --tenant blue --leaders zone=a
  pontoon rule set --file rules.yaml`,
		RunE: func(cmd *cobra.Command, args []string) error {
			err := o.tenant.Check(len(args) > 0)
			rules := []*rule.Rule{&r}
			switch {
			case err != nil:
				return err
			case file == "" && o.tenant.Name != "":
				err = r.Check()
			case file == "" && len(args) == 1:
				r.Prefix = cli.ParseKeyOrLiteral(cmd.ErrOrStderr(), args[0])
				err = r.Check()
			case file == "" || len(args) > 0 || o.tenant.Name != "":
				err = errors.New(`expected one prefix, such as /app/ or "" for all keys, or --tenant, or --file`)
			case slices.ContainsFunc([]string{"replicas", "require", "forbid", "leaders", "fallback"}, cmd.Flags().Changed):
				err = errors.New("--file cannot be combined with --replicas, --require, --forbid, --leaders or --fallback")
			default:
				rules, err = readRules(file, cmd.InOrStdin(), cmd.ErrOrStderr())
			}
			if err != nil {
				return &cli.UsageError{Err: err}
			}
			return o.Change(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				if err := o.tenant.Resolve(ctx, a, &r.Prefix); err != nil {
					return nil, err
				}
				if file != "" {
					warnOfTenantNames(ctx, cmd.ErrOrStderr(), a, rules)
				}
				return o.apply(ctx, cmd, a, rules, nil)
			})
		},
	}
	o.register(cmd)
	fs := cmd.Flags()
	fs.IntVar(&r.Replicas, "replicas", 0, "replication factor, 1 to 9 (default: the cluster's)")
	fs.StringSliceVar(&r.Require, "require", nil, "labels that a node needs to hold replicas")
	fs.StringSliceVar(&r.Forbid, "forbid", nil, "labels that exclude a node")
	fs.StringSliceVar(&r.Leaders, "leaders", nil, "labels of the nodes that should lead")
	fs.BoolVar(&r.Fallback, "fallback", false, "put replicas on excluded nodes while no eligible node can take them")
	fs.StringVarP(&file, "file", "f", "", "read rules from this YAML file, or from standard input if it is -")
	return cmd
}

// warnOfTenantNames needs one lookup, however many rules a file has.
func warnOfTenantNames(ctx context.Context, w io.Writer, a *cli.Conn, rules []*rule.Rule) {
	if !slices.ContainsFunc(rules, func(r *rule.Rule) bool { return tenancy.ValidName(r.Prefix) }) {
		return
	}
	tenants, _ := lookup.Records(ctx, a.GRPC) // a viewer may preview rules, but not list tenants
	for _, r := range rules {
		cli.WarnOfTenantName(w, tenants, r.Prefix, "pontoon rule set --tenant")
	}
}

// ruleFileMax limits the size of a rules file. It exceeds that of the largest valid set.
const ruleFileMax = 4 << 20

// readRules reads and checks the rules in a file.
func readRules(path string, in io.Reader, warnings io.Writer) (rules []*rule.Rule, err error) {
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		in = f
	}
	raw, err := io.ReadAll(io.LimitReader(in, ruleFileMax+1))
	if err != nil {
		return nil, err
	}
	if len(raw) > ruleFileMax {
		return nil, fmt.Errorf("invalid file %s: expected at most %s", path, humanize.Bytes(ruleFileMax))
	}
	if rules, err = rulefile.Parse(raw); err != nil {
		return nil, fmt.Errorf("invalid file %s: %w", path, err)
	}
	for _, r := range rules {
		if strings.Contains(r.Prefix, `\x`) {
			fmt.Fprintf(warnings, "warning: the prefix %v has a literal backslash; YAML decodes escapes only in double quotes\n", r)
		}
	}
	return rules, nil
}

func ruleFor(rules []*rule.Rule, prefix string) *rule.Rule {
	if i := slices.IndexFunc(rules, func(r *rule.Rule) bool { return r.Prefix == prefix }); i >= 0 {
		return rules[i]
	}
	return nil
}

func newRuleRemoveCommand() *cobra.Command {
	var o ruleOptions
	cmd := &cobra.Command{
		Use:     "remove PREFIX… | --tenant NAME",
		Short:   "Remove placement rules",
		Long:    "Remove placement rules. Their keys then follow the rule of a shorter prefix, or the cluster's settings.",
		Example: "  pontoon rule remove /registry/events/\n  pontoon rule remove \"\" --dry-run",
		RunE: func(cmd *cobra.Command, prefixes []string) error {
			if err := o.tenant.Check(len(prefixes) > 0); err != nil {
				return err
			}
			if len(prefixes) == 0 && o.tenant.Name == "" {
				return cli.Usagef("specify the prefix of a rule, or --tenant; see pontoon rule list")
			}
			return o.Change(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				old, err := getRules(ctx, a)
				if err != nil {
					return nil, err
				}
				for i, arg := range prefixes {
					prefixes[i] = storedPrefix(cmd.ErrOrStderr(), old, arg)
					a.WarnOfTenantName(ctx, cmd.ErrOrStderr(), prefixes[i], "--tenant")
				}
				if o.tenant.Name != "" {
					prefixes = []string{""}
					if err := o.tenant.Resolve(ctx, a, &prefixes[0]); err != nil {
						return nil, err
					}
				}
				slices.Sort(prefixes)
				return o.apply(ctx, cmd, a, nil, slices.Compact(prefixes))
			})
		},
	}
	o.register(cmd)
	return cmd
}

// storedPrefix returns the prefix of the rule that an argument names. Earlier releases stored arguments without decoding
// them, and rule list prints prefixes in quotes.
func storedPrefix(warnings io.Writer, rules []*rule.Rule, arg string) string {
	literal := ruleFor(rules, arg) != nil
	if key, err := cli.ParseKey(arg); err == nil && !literal && ruleFor(rules, string(key)) != nil {
		return string(key)
	}
	if prefix := cli.ParseKeyOrLiteral(warnings, arg); !literal || ruleFor(rules, prefix) != nil {
		return prefix
	}
	return arg
}

// ruleOptions are the flags of the commands that change rules.
type ruleOptions struct {
	cli.ChangeOptions
	tenant cli.TenantFlag
	force  bool
}

func (o *ruleOptions) register(cmd *cobra.Command) {
	o.Needs = cli.OperatorRole
	o.RegisterWithOutput(cmd)
	cmd.Flags().BoolVar(&o.force, "force", false, forceFitUsage)
	o.tenant.Register(cmd, "use the prefix of this tenant")
}

// ruleChange is the output of rule set and rule remove.
type ruleChange struct {
	rule.Batch
	cli.Outcome
}

// Print writes the outcome. The effects were printed before the confirmation.
func (c *ruleChange) Print(w io.Writer, _ bool) error {
	if c.Applied {
		fmt.Fprintln(w, "Done. Ranges follow in the background; see pontoon rule list and pontoon cluster status.")
	}
	return nil
}

// apply previews a change, and makes it if the operator agrees.
func (o *ruleOptions) apply(ctx context.Context, cmd *cobra.Command, a *cli.Conn, set []*rule.Rule, remove []string) (*ruleChange, error) {
	for _, prefix := range remove {
		if !utf8.ValidString(prefix) { // a request cannot carry it
			return nil, fmt.Errorf("there is no rule for %q; see pontoon rule list", prefix)
		}
	}
	req := &pontoonpb.RuleSetRequest{Remove: remove, Force: o.force, Preview: true}
	for _, r := range set {
		req.Set = append(req.Set, &pontoonpb.PlacementRule{
			Prefix: r.Prefix, Replicas: int32(r.Replicas), Require: r.Require, Forbid: r.Forbid, Leaders: r.Leaders, Fallback: r.Fallback,
		})
	}
	preview, err := cli.Typed(ctx, a.RuleSet, req)
	if err != nil {
		return nil, err
	}
	c := &ruleChange{rule.Batch{Remove: remove}, cli.NewOutcome(preview.Effects, true)}
	for _, r := range set {
		if !slices.Contains(preview.Unchanged, r.Prefix) {
			c.Set = append(c.Set, *r)
		}
	}
	c.PrintEffects(cmd.OutOrStdout())
	if !preview.Effects.GetChanged() {
		return c, nil
	}
	if ok, err := o.Agreed(cmd); !ok {
		return c, err
	}
	req.Preview = false
	resp, err := cli.Typed(ctx, a.RuleSet, req)
	c.Applied, c.Notes = err == nil, resp.GetEffects().GetWarnings()
	return c, err
}

// queryRules lists the rules, or previews changes.
func queryRules(ctx context.Context, a *cli.Conn, suppose []*pontoonpb.SettingRecord) (*pontoonpb.RuleReport, error) {
	p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{Rules: &pontoonpb.RuleQuery{Suppose: suppose}})
	return p.GetRules(), err
}

func getRules(ctx context.Context, a *cli.Conn) (rules []*rule.Rule, err error) {
	report, err := queryRules(ctx, a, nil)
	for _, s := range report.GetRules() {
		rules = append(rules, ruleOf(s))
	}
	return rules, err
}

func ruleOf(s *pontoonpb.RuleStatus) *rule.Rule {
	r := &rule.Rule{Prefix: s.Prefix, Replicas: int(s.Replicas), Require: s.Require, Forbid: s.Forbid, Leaders: s.Leaders}
	r.Fallback = r.Confines() && !s.Strict
	return r
}

func newRuleListCommand() *cobra.Command {
	return cli.NewView(&cobra.Command{
		Use:     "list",
		Short:   "List placement rules and whether they are met",
		Example: "  pontoon rule list --watch\n  pontoon rule list -o yaml > rules.yaml",
	}, showRules)
}

// ruleTable is the output of rule list.
type ruleTable struct {
	Rules []ruleView `json:"rules"`
}

type ruleView struct {
	rule.Rule
	Status ruleStatus `json:"status"`
}

type ruleStatus struct {
	State        string   `json:"state"`
	Unmet        string   `json:"unmet,omitempty"`
	Voters       uint32   `json:"voters"`
	Nodes        []string `json:"nodes"`
	Ranges       uint32   `json:"ranges"`
	Bytes        uint64   `json:"bytes"`
	Pending      uint32   `json:"pending"`
	LedElsewhere uint32   `json:"ledElsewhere"`

	Tolerance *uint32      `json:"tolerance,omitempty"`
	Domains   []domainView `json:"failureDomains,omitempty"`
}

func showRules(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
	report, err := queryRules(ctx, a, nil)
	if err != nil {
		return nil, err
	}
	out := &ruleTable{Rules: []ruleView{}}
	for _, s := range report.GetRules() {
		status := ruleStatus{
			State: s.State, Unmet: s.Unmet, Voters: s.Voters, Nodes: []string{}, Ranges: s.Ranges, Bytes: s.Bytes,
			Pending: s.Pending, LedElsewhere: s.LedElsewhere,
		}
		if t := s.Tolerance; t != nil {
			status.Tolerance, status.Domains = &t.Nodes, newDomainViews(t)
		}
		for _, n := range s.Nodes {
			status.Nodes = append(status.Nodes, a.NodeName(n))
		}
		slices.Sort(status.Nodes)
		out.Rules = append(out.Rules, ruleView{*ruleOf(s), status})
	}
	return out, nil
}

func (l *ruleTable) Warnings() (lines []string) {
	for _, r := range l.Rules {
		if r.Status.Unmet != "" {
			lines = append(lines, fmt.Sprintf("the rule for %v cannot be met: %s", &r.Rule, r.Status.Unmet))
		}
	}
	return lines
}

func (l *ruleTable) Print(w io.Writer, wide bool) error {
	columns := []string{"PREFIX", "REPLICAS", "REQUIRE", "FORBID", "FALLBACK", "LEADERS", "NODES", "RANGES", "SIZE", "STATE"}
	t := term.NewTable(w, wide, columns, "TOLERATES")
	labels := func(list []string) string { return cli.OrNone(strings.Join(list, ",")) }
	for _, r := range l.Rules {
		s, replicas := &r.Status, fmt.Sprint(r.Replicas)
		if r.Replicas == 0 {
			replicas = fmt.Sprintf("%d (default)", s.Voters)
		}
		tolerates := "-"
		if s.Tolerance != nil {
			tolerates = humanize.Count(*s.Tolerance, "node")
		}
		fallback := "-"
		if r.Strict() {
			fallback = "no"
		} else if r.Fallback {
			fallback = "yes"
		}
		t.Row(r.String(), replicas, labels(r.Require), labels(r.Forbid), fallback, labels(r.Leaders),
			fmt.Sprint(len(s.Nodes)), fmt.Sprint(s.Ranges), humanize.Bytes(s.Bytes), s.State, tolerates)
	}
	return t.End()
}
