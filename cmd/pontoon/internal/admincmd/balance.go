package admincmd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newBalanceCommand() *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:   "balance",
		Short: "See what moved and why, and control rebalancing",
		Long: `The placement service decides where ranges live. It replaces lost replicas, splits large or hot ranges, merges
small ones, and balances load across nodes. Each task has its own scheduler, which can be paused.`,
		Example: `  pontoon balance plan                 # what moved in the last hour and day
  pontoon balance pause replicas
  pontoon balance settings repairAfter=10m`,
	}, newBalancePlanCommand(), newBalancePauseCommand(), newBalanceResumeCommand(), newBalanceSettingsCommand(),
		newBalanceWaitCommand(), newSimulateCommand())
}

func newBalancePlanCommand() *cobra.Command {
	var (
		o     cli.ViewOptions
		since string
	)
	cmd := &cobra.Command{
		Use:   "plan",
		Short: "Show what moved and why, what is planned, and whether rebalancing is over",
		Long: `Show whether the cluster is at rest, and the rebalancing steps that are in progress, planned or blocked. Then show
the steps and the bytes copied in the last hour and day by cause, and the most recent moves, splits and merges.
Steps also include leader transfers and each stage of a move, so there are more steps than changes. The cluster
records up to 1,000 changes, and eight per range. For those of one range, use pontoon range explain.`,
		Example: "  pontoon balance plan --watch\n" +
			"  pontoon balance plan --since 00:00   # what moved today\n" +
			"  pontoon balance plan -o wide         # more past changes, and all reasons",
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			q := &pontoonpb.PlanQuery{History: true}
			if since != "" {
				t, err := cli.ParseMoment(since, time.Now())
				if err != nil {
					return cli.Usagef("--since: %w", err)
				}
				q.HistorySinceUnixMs = t.UnixMilli()
			}
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				p, err := a.QueryPlan(ctx, q)
				v := newPlanView(a, p)
				if v.History != nil {
					v.History.since = q.HistorySinceUnixMs
				}
				return v, err
			})
		},
	}
	o.Register(cmd)
	cmd.Flags().StringVar(&since, "since", "", "list all moves, splits and merges since a duration ago (1h30m) or a local time (21:30)")
	return cmd
}

// stepView is a step of the plan, or a step that was refused, as it is printed.
type stepView struct {
	Kind        string `json:"kind,omitempty"`
	Range       uint64 `json:"range,omitempty"`
	To          string `json:"to,omitempty"`
	Without     string `json:"without,omitempty"` // the node that loses its replica
	At          string `json:"at,omitempty"`      // the key of a split
	With        uint64 `json:"with,omitempty"`    // the neighbour of a merge
	Scheduler   string `json:"scheduler"`
	Reason      string `json:"reason"`
	SinceMillis int64  `json:"sinceMillis,omitempty"`
	DoneBytes   uint64 `json:"doneBytes,omitempty"` // bytes copied so far, of a snapshot in progress
	TotalBytes  uint64 `json:"totalBytes,omitempty"`
	Text        string `json:"text,omitempty"` // what it does
}

func newStepView(a *cli.Conn, s *pontoonpb.PlanStep) stepView {
	v := stepView{
		Kind: s.Kind, Range: s.RangeId, To: a.OptionalNode(s.Node), Without: a.OptionalNode(s.Remove), With: s.Other,
		Scheduler: s.Scheduler, Reason: s.Reason, SinceMillis: s.SinceMs, DoneBytes: s.DoneBytes, TotalBytes: s.TotalBytes, Text: s.Text,
	}
	if len(s.Key) > 0 {
		v.At = ids.KeyString(s.Key)
	}
	return v
}

// what describes a step, without its kind.
func (s *stepView) what() string {
	var parts []string
	for _, p := range [][2]string{{"at", s.At}, {"to", s.To}, {"without", s.Without}} {
		if p[1] != "" {
			parts = append(parts, p[0]+" "+p[1])
		}
	}
	if s.With != 0 {
		parts = append(parts, fmt.Sprintf("with %d", s.With))
	}
	return cli.OrNone(strings.Join(parts, " "))
}

// progressText says what a step does, how far it is, and why it is taken.
func (s *stepView) progressText() string {
	text := s.Text
	if text == "" {
		text = fmt.Sprintf("range %d: %s %s", s.Range, s.Kind, s.what())
	}
	return fmt.Sprintf("%s, for %s (%s: %s)", text, s.forText(), s.Scheduler, s.Reason)
}

// forText says for how long a step has been under way, and how much of its copy has come.
func (s *stepView) forText() string {
	text := humanize.Duration(time.Duration(s.SinceMillis) * time.Millisecond)
	if s.TotalBytes > 0 {
		done := 100 * float64(s.DoneBytes) / float64(s.TotalBytes)
		text += fmt.Sprintf(", %.0f%% of %s", done, humanize.Bytes(s.TotalBytes))
	}
	return text
}

// printSteps prints steps. For running steps it also prints since when they run.
func printSteps(w io.Writer, wide bool, steps []stepView, running bool) error {
	head := []string{"RANGE", "STEP", "WHAT", "SCHEDULER", "REASON"}
	if running {
		head = append(head[:4:4], "FOR", "REASON")
	}
	t := term.NewTable(w, wide, head)
	for _, s := range steps {
		cells := []any{s.Range, s.Kind, s.what(), s.Scheduler, s.Reason}
		if running {
			cells = append(cells[:4:4], s.forText(), s.Reason)
		}
		t.Row(cells...)
	}
	return t.End()
}

// planView is the output of balance plan.
type planView struct {
	Tolerance    uint32     `json:"tolerance"` // how many more nodes may fail
	UnderWay     []stepView `json:"underWay"`
	Steps        []stepView `json:"steps"`
	Refusals     []stepView `json:"refusals"`
	MoreRefusals uint32     `json:"moreRefusals"`

	Domains     []domainView     `json:"failureDomains,omitempty"`
	Rebalancing *rebalancingView `json:"rebalancing,omitempty"`

	ByRule []ruleToleranceView `json:"toleranceByRule,omitempty"`

	History *historyView `json:"history,omitempty"` // absent if the placement leader's release keeps none

	tolerates string // the fault tolerance in words
}

func newPlanView(a *cli.Conn, p *pontoonpb.PlanReply) *planView {
	all := func(steps []*pontoonpb.PlanStep) []stepView {
		out := make([]stepView, len(steps))
		for i, s := range steps {
			out[i] = newStepView(a, s)
		}
		return out
	}
	return &planView{
		Tolerance: p.GetTolerance(), UnderWay: all(p.GetUnderWay()), Steps: all(p.GetSteps()), Refusals: all(p.GetRefusals()),
		MoreRefusals: p.GetMoreRefusals(), Domains: newDomainViews(p.GetFaultTolerance()),
		Rebalancing: newRebalancingView(p.GetRebalancing()), tolerates: p.GetFaultTolerance().GetText(),
		ByRule: newRuleToleranceViews(p.GetFaultTolerance()), History: newHistoryView(a, p.GetHistory()),
	}
}

// stepsShown is how many steps and refusals are printed unless all are asked for.
const stepsShown = 20

// notNow is the heading of steps that have to wait. Most of them wait until a copy is complete.
const notNow = "Queued or blocked"

func (p *planView) Print(w io.Writer, wide bool) error {
	head := page{w: w}
	head.tolerance(p.tolerates, p.ByRule, wide)
	if p.History != nil {
		head.entry("State", p.History.Text)
	}
	p.Rebalancing.print(&head)
	next, held := p.Steps, p.Refusals
	if !wide {
		next, held = p.oncePerRange()
	}
	for _, part := range []struct {
		title string
		steps []stepView
		more  int
	}{
		{"In progress", p.UnderWay, 0}, {"Next", next, 0}, {notNow, held, int(p.MoreRefusals)},
	} {
		if len(part.steps)+part.more == 0 {
			text := "none"
			if part.title == "Next" && p.Rebalancing != nil {
				text = p.Rebalancing.whyNoSteps()
			}
			fmt.Fprintf(w, "\n%s: %s\n", part.title, text)
			continue
		}
		shown := part.steps
		if !wide {
			shown = shown[:min(stepsShown, len(shown))]
		}
		fmt.Fprintf(w, "\n%s:\n", part.title)
		var err error
		if part.title == notNow {
			err = printRefusals(w, wide, shown)
		} else {
			err = printSteps(w, wide, shown, part.title == "In progress")
		}
		if err != nil {
			return err
		}
		if more := len(part.steps) - len(shown) + part.more; more > 0 {
			fmt.Fprintf(w, "and %d more\n", more)
		}
	}
	return p.History.print(w, wide)
}

// oncePerRange returns the next steps, and one refusal for each range that has none. Several schedulers may consider a
// range, and the refusal of the most urgent one comes first. A copy in progress keeps its refusal, which says why it is stuck.
func (p *planView) oncePerRange() (next, held []stepView) {
	next = slices.DeleteFunc(slices.Clone(p.Steps), func(s stepView) bool { // planned, but held back for disk space
		return s.To != "" && slices.ContainsFunc(p.Refusals, func(r stepView) bool {
			return r.Range == s.Range && r.Scheduler == s.Scheduler && r.To == s.To
		})
	})
	listed := map[uint64]bool{}
	for _, s := range next {
		listed[s.Range] = true
	}
	for _, r := range p.Refusals {
		if r.Range == 0 || !listed[r.Range] {
			held, listed[r.Range] = append(held, r), true
		}
	}
	return next, held
}

// numberOrNone returns the cell for an ID or a revision that may be absent.
func numberOrNone[T int64 | uint64](n T) string {
	if n <= 0 {
		return "-"
	}
	return fmt.Sprint(n)
}

func printRefusals(w io.Writer, wide bool, refusals []stepView) error {
	t := term.NewTable(w, wide, []string{"RANGE", "NODE", "SCHEDULER", "REASON"})
	for _, r := range refusals {
		t.Row(numberOrNone(r.Range), cli.OrNone(r.To), r.Scheduler, r.Reason)
	}
	return t.End()
}

// schedulers are those of placement, most urgent first, each with its purpose.
var schedulers = [][2]string{
	{"finish", "completes moves that are in progress"},
	{"repair", "replaces lost replicas"},
	{"drain", "moves leaders off draining nodes"},
	{"decommission", "moves replicas off decommissioning nodes"},
	{"split", "splits large or hot ranges"},
	{"spread", "spreads replicas across zones, racks and hosts"},
	{"replicas", "balances replica counts across nodes"},
	{"hot", "balances write load across nodes"},
	{"leaders", "places leaders according to the leader policy"},
	{"merge", "merges adjacent ranges"},
}

func schedulerNames() []string { return slices.Clone(setting.Schedulers) }

func newBalancePauseCommand() *cobra.Command {
	list := make([]string, len(schedulers))
	for i, s := range schedulers {
		list[i] = fmt.Sprintf("  %-14s%s", s[0], s[1])
	}
	return newPauseCommand(&cobra.Command{
		Use:   "pause [SCHEDULER…]",
		Short: "Pause some or all schedulers",
		Long: "Pause the named schedulers until they are resumed. With no arguments, pause all of them except finish, " +
			"so\n" +
			"that moves in progress still complete.\n\n" +
			strings.Join(list, "\n"),
		Example: "  pontoon balance pause                  # stop all moves and repairs\n" +
			"  pontoon balance pause replicas hot     # stop only load-balancing moves",
	}, true)
}

func newBalanceResumeCommand() *cobra.Command {
	return newPauseCommand(&cobra.Command{
		Use:     "resume [SCHEDULER…]",
		Short:   "Resume some or all paused schedulers",
		Example: "  pontoon balance resume\n  pontoon balance resume replicas",
	}, false)
}

// newPauseCommand completes a command that pauses or resumes schedulers.
func newPauseCommand(cmd *cobra.Command, paused bool) *cobra.Command {
	o := cli.ChangeOptions{Needs: cli.OperatorRole}
	cmd.ValidArgsFunction = func(_ *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		names := slices.DeleteFunc(schedulerNames(), func(s string) bool { return slices.Contains(args, s) })
		return names, cobra.ShellCompDirectiveNoFileComp
	}
	cmd.Args = cobra.ArbitraryArgs
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			// Without names, a pause leaves the scheduler `finish` running: a move that has begun should be
			// completed.
			args = slices.DeleteFunc(schedulerNames(), func(name string) bool { return paused && name == "finish" })
		}
		if paused {
			return changeBalance(cmd, &o, &pontoonpb.BalanceSetRequest{Pause: args})
		}
		return changeBalance(cmd, &o, &pontoonpb.BalanceSetRequest{Resume: args})
	}
	o.RegisterWithOutput(cmd)
	return cmd
}

func newBalanceSettingsCommand() *cobra.Command {
	var (
		o     = cli.ChangeOptions{Needs: cli.OperatorRole}
		set   []string
		force bool
	)
	cmd := &cobra.Command{
		Use:   "settings [NAME=VALUE…]",
		Short: "Show or change rebalancing settings",
		Example: `  pontoon balance settings
  pontoon balance settings repairAfter=10m mergeAfter=1h
  pontoon balance settings repairAfter=            # reset to the default`,
		ValidArgsFunction: func(*cobra.Command, []string, string) (words []string, _ cobra.ShellCompDirective) {
			for _, s := range setting.Fields {
				words = append(words, s.Name+"=\t"+s.Help)
			}
			return words, cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveNoSpace
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			set = append(set, args...)
			if len(set) == 0 {
				return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
					stored, err := a.SettingValues(ctx)
					t := newSettingTable(setting.ReadRebalancing(stored))
					if err == nil {
						t.addRangeLimit(ctx, a)
					}
					return t, err
				})
			}
			req := &pontoonpb.BalanceSetRequest{Settings: map[string]string{}, Force: force}
			for _, change := range set {
				name, value, ok := strings.Cut(change, "=")
				if !ok {
					return cli.Usagef("invalid setting %q: expected NAME=VALUE", change)
				}
				req.Settings[name] = value
			}
			return changeBalance(cmd, &o, req)
		},
	}
	o.RegisterShowOrChange(cmd)
	cmd.Flags().StringArrayVar(&set, "set", nil, "change a setting; equivalent to a NAME=VALUE argument")
	cmd.Flags().BoolVar(&force, "force", false, forceFitUsage)
	return cmd
}

// forceFitUsage describes the flag that skips the forecast of disk space.
const forceFitUsage = "make the change even if its replicas may not fit on the disks"

// balanceChange is the output of the commands that change rebalancing settings or pauses.
type balanceChange struct {
	cli.Outcome
	Settings map[string]string `json:"settings"` // all, after the change
	Paused   []string          `json:"paused"`

	confirmed bool
}

// Print writes the outcome. The effects were printed before the confirmation.
func (c *balanceChange) Print(w io.Writer, _ bool) error {
	if c.confirmed {
		fmt.Fprintln(w, "Done.")
	}
	return nil
}

// changeBalance previews a change, and makes it if the operator agrees.
func changeBalance(cmd *cobra.Command, o *cli.ChangeOptions, req *pontoonpb.BalanceSetRequest) error {
	return o.Change(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
		call := func(preview bool) (*balanceChange, error) {
			req.Preview = preview
			resp, err := cli.Typed(ctx, a.BalanceSet, req)
			paused := append([]string{}, resp.GetPaused()...)
			return &balanceChange{cli.NewOutcome(resp.GetEffects(), preview), resp.GetSettings(), paused, !preview}, err
		}
		preview, err := call(true)
		if err != nil {
			return nil, err
		}
		preview.PrintEffects(cmd.OutOrStdout())
		if ok, err := o.Agreed(cmd); !ok {
			return preview, err
		}
		return call(false)
	})
}
