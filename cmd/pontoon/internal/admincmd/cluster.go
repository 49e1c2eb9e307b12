package admincmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newClusterCommand() *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:     "cluster",
		Short:   "Show cluster health, events and settings",
		Example: "  pontoon cluster status\n  pontoon cluster status --watch",
	}, newClusterStatusCommand(), newClusterEventsCommand(), newClusterSettingsCommand(),
		newClusterRetentionCommand(), newFinishUpgradeCommand())
}

func newClusterStatusCommand() *cobra.Command {
	var o cli.ViewOptions
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show cluster health, fault tolerance, disk usage and throughput",
		Long: `Show current problems and their remedies, upcoming automatic actions, rebalancing progress, the node and
zone failures tolerated, disk usage, the history, the last backup, throughput and latency.

The exit code is 3 if there is a problem: for example, a node is unreachable or drained, a range is leaderless or
under-replicated, the cluster cannot tolerate another failure, or an alarm is active. Warnings, such as a disk
that is at least 85% full or a zone whose loss would cost quorum, do not affect the exit code, and neither does advice.`,
		Example: "  pontoon cluster status\n  pontoon cluster status --watch\n  pontoon cluster status -o json",
		Args:    cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var last *clusterView
			err := o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				found, err := getCluster(ctx, a)
				last = found
				return found, err
			})
			if err == nil && o.Watch == 0 && len(last.Problems) > 0 {
				return &cli.ExitError{Code: cli.ExitUnwell, Err: errors.New(humanize.Count(len(last.Problems), "problem"))}
			}
			return err
		},
	}
	o.Register(cmd)
	return cmd
}

// clusterView is the output of cluster status. A value that could not be read is absent, and reported as a problem.
type clusterView struct {
	ClusterID string     `json:"clusterId"`
	Revision  int64      `json:"revision"`
	Sequencer string     `json:"sequencer"`
	Nodes     int        `json:"nodes"`
	Live      *int       `json:"liveNodes,omitempty"`
	Ranges    *int       `json:"ranges,omitempty"`
	Tolerance *uint32    `json:"tolerance,omitempty"`
	Alarms    []string   `json:"alarms"`
	UnderWay  []stepView `json:"underWay"`
	Jobs      int        `json:"jobs"`
	Paused    []string   `json:"paused,omitzero"` // schedulers
	Problems  []string   `json:"problems"`

	Details []problemView `json:"problemDetails,omitempty"`
	Next    []string      `json:"next,omitempty"` // upcoming automatic actions
	Disks   string        `json:"disks,omitempty"`
	// FullSeconds is the time until the first disk is full. It is absent unless that is soon.
	FullSeconds int64             `json:"fullInSeconds,omitempty"`
	History     *retentionView    `json:"history,omitempty"`
	Backup      string            `json:"lastBackup,omitempty"`
	Speed       string            `json:"speed,omitempty"`
	Leaders     *leadersView      `json:"leaders,omitempty"`
	FatalPairs  *pairsView        `json:"fatalPairs,omitempty"`
	Domains     []domainView      `json:"failureDomains,omitempty"`
	Rebalancing *rebalancingView  `json:"rebalancing,omitempty"`
	Versions    map[string]string `json:"versions,omitempty"` // by node
	Missing     []string          `json:"missing,omitempty"`  // what this response lacks, and why
	Advice      []string          `json:"advice,omitempty"`   // does not affect the exit code
	Cautions    []string          `json:"warnings,omitempty"` // do not affect the exit code

	ByRule []ruleToleranceView `json:"toleranceByRule,omitempty"`

	source *pontoonpb.OverviewResponse
	pauses []string // descriptions of the paused schedulers, with who paused them and when
}

// leadersView describes where range leaders are placed.
type leadersView struct {
	State     string `json:"state"`     // spread or gathered
	Automatic bool   `json:"automatic"` // the cluster chose the state automatically
	Why       string `json:"why,omitempty"`

	text string
}

// domainView lists the failure domains of one label by whether the cluster tolerates the loss of each.
type domainView struct {
	Label     string   `json:"label"`
	Tolerated []string `json:"tolerated,omitempty"`
	Fatal     []string `json:"fatal,omitempty"`
}

func newDomainViews(t *pontoonpb.FaultTolerance) (out []domainView) {
	for _, d := range t.GetDomains() {
		out = append(out, domainView{d.Label, d.Tolerated, d.Fatal})
	}
	return out
}

// pairsView counts the pairs of nodes whose joint loss would stop a range.
type pairsView struct {
	Count uint32  `json:"count"`
	Of    uint32  `json:"of"`
	Share float64 `json:"share"`
}

// problemView is a problem and its remedy.
type problemView struct {
	Text        string   `json:"text"`
	Kind        string   `json:"kind"`
	Remedy      string   `json:"remedy,omitempty"`
	Node        string   `json:"node,omitempty"`
	Ranges      []uint64 `json:"ranges,omitempty"` // some of them
	SinceMillis int64    `json:"sinceMillis,omitempty"`
	Severe      bool     `json:"severe"` // clients notice it
}

// getCluster requests the cluster overview. It fails only if the cluster does not respond at all.
func getCluster(ctx context.Context, a *cli.Conn) (*clusterView, error) {
	o, err := a.Overview(ctx, &pontoonpb.OverviewRequest{})
	if err != nil {
		return nil, err
	}
	return newClusterView(a, o), nil
}

func newClusterView(a *cli.Conn, o *pontoonpb.OverviewResponse) *clusterView {
	learnOverview(a, o)
	live, ranges := int(o.Live), int(o.Ranges)
	v := &clusterView{
		ClusterID: fmt.Sprintf("%x", o.ClusterId), Revision: o.Revision, Sequencer: a.NodeName(o.Sequencer),
		Live: &live, Ranges: &ranges, Tolerance: &o.MayFail, Alarms: []string{}, UnderWay: []stepView{},
		Jobs: runningJobs(o.Jobs), Paused: []string{}, Problems: []string{},
		Disks: o.Fills, FullSeconds: o.FullInSeconds, Speed: o.Speed, Versions: map[string]string{},
		Missing: o.Errors, Domains: newDomainViews(o.FaultTolerance), Rebalancing: newRebalancingView(o.Rebalancing),
		ByRule: newRuleToleranceViews(o.FaultTolerance), History: newRetentionView(o.Compaction), Backup: o.Backups.GetText(), source: o,
	}
	if o.NodePairs > 0 {
		v.FatalPairs = &pairsView{o.FatalPairs, o.NodePairs, float64(o.FatalPairs) / float64(o.NodePairs)}
	}
	if l := o.Leaders; l != nil {
		v.Leaders = &leadersView{"gathered", l.Automatic, l.Why, l.Text}
		if l.Spread {
			v.Leaders.State = "spread"
		}
	}
	v.Alarms = append(v.Alarms, o.Alarms...)
	for _, n := range o.Nodes {
		if r := n.GetStanding().GetNode(); r.GetState() != pontoonpb.NodeState_NODE_GONE {
			v.Nodes++
			if n.Version != "" {
				v.Versions[a.NodeName(r.GetId())] = n.Version
			}
		}
	}
	for _, s := range o.UnderWay {
		v.UnderWay = append(v.UnderWay, newStepView(a, s))
	}
	for _, p := range o.Paused {
		v.Paused = append(v.Paused, p.Scheduler)
		v.pauses = append(v.pauses, strings.Replace(p.Text, " is paused", "", 1))
	}
	for _, c := range o.Next {
		v.Next = append(v.Next, overview.ComingText(c))
	}
	for _, p := range o.Advice {
		v.Advice = append(v.Advice, withRemedy(p))
	}
	for _, p := range o.Warnings {
		v.Cautions = append(v.Cautions, withRemedy(p))
	}
	for _, p := range o.Problems {
		v.Problems = append(v.Problems, withRemedy(p))
		v.Details = append(v.Details, problemView{
			Text: p.Text, Kind: p.Kind, Remedy: p.Remedy, Node: a.OptionalNode(p.Node), Ranges: p.Ranges, SinceMillis: p.SinceMs,
			Severe: p.Severe,
		})
	}
	return v
}

func withRemedy(p *pontoonpb.Problem) string {
	if p.Remedy == "" {
		return p.Text
	}
	return p.Text + "; " + p.Remedy
}

// learnOverview records the names of the nodes in an overview.
func learnOverview(a *cli.Conn, o *pontoonpb.OverviewResponse) {
	for _, n := range o.GetNodes() {
		r := n.GetStanding().GetNode()
		a.Names[r.GetId()], a.Gone[r.GetId()] = r.GetName(), r.GetState() == pontoonpb.NodeState_NODE_GONE
	}
}

func (v *clusterView) Warnings() []string { return v.Missing }

func (v *clusterView) Print(w io.Writer, wide bool) error {
	p := page{w: w}
	p.entry("Cluster", v.ClusterID+", "+v.revisionText())
	p.entry("Sequencer", v.Sequencer)
	p.entry("Nodes", fmt.Sprintf("%d, %d live%s", v.Nodes, *v.Live, v.versionText()))
	p.entry("Ranges", v.rangesText())
	if v.Leaders != nil {
		p.entry("Leaders", v.Leaders.text)
	}
	p.tolerance(v.source.Survives, v.ByRule, wide)
	// The pairs matter only if two failures are the first that can stop a range, and their count assumes that all nodes are up.
	// If every pair would stop a range, the line on fault tolerance already says so.
	if f := v.FatalPairs; f != nil && *v.Tolerance == 1 && f.Count < f.Of && *v.Live == v.Nodes {
		p.entry("Copysets", fmt.Sprintf("only %d of %d node pairs (%.0f%%) would stop a range if lost together",
			f.Count, f.Of, 100*f.Share))
	}
	p.entry("Disks", v.Disks)
	if v.History != nil {
		p.entry("History", v.History.Text)
	}
	if v.Backup != "" {
		p.entry("Backup", v.Backup)
	}
	p.entry("Clients", v.Speed)
	p.entry("Alarms", cli.OrNone(strings.Join(v.Alarms, ", ")))
	p.entry("Paused", cli.OrNone(strings.Join(v.pauses, ", ")))
	v.Rebalancing.print(&p)
	p.entry("In flight", humanize.Count(len(v.UnderWay), "step")+", "+humanize.Count(v.Jobs, "job"))
	shown := v.UnderWay
	if !wide {
		shown = shown[:min(stepsShown, len(shown))]
	}
	for i := range shown {
		p.entry("", shown[i].progressText())
	}
	for _, text := range v.Next {
		p.entry("Next", text)
	}
	for _, found := range v.source.Advice {
		p.problem("Advice", found)
	}
	fmt.Fprintln(w)
	if len(v.Problems) == 0 {
		fmt.Fprintln(w, v.source.Verdict)
	}
	for _, found := range v.source.Problems {
		p.problem("PROBLEM", found)
	}
	for _, found := range v.source.Warnings {
		p.problem("WARNING", found)
	}
	return p.err
}

func (v *clusterView) revisionText() string {
	if v.source.Leader == 0 { // the node's own revision may be old, and is 1 after a restart
		return "revision unknown"
	}
	return fmt.Sprintf("at revision %d", v.Revision)
}

func (v *clusterView) rangesText() string {
	if *v.Ranges == 0 {
		return "unknown"
	}
	return fmt.Sprintf("%d, including the placement group", *v.Ranges)
}

// versionText returns the versions of the nodes. An upgrade that has stopped half-way shows here.
func (v *clusterView) versionText() string {
	by := map[string][]string{}
	for node, version := range v.Versions {
		by[version] = append(by[version], node)
	}
	var parts []string
	for _, version := range slices.Sorted(maps.Keys(by)) {
		if len(by) == 1 {
			return "; all on " + version
		}
		slices.Sort(by[version])
		parts = append(parts, version+" on "+strings.Join(by[version], ", "))
	}
	if parts == nil {
		return ""
	}
	return "; " + strings.Join(parts, "; ")
}

// page prints labeled lines.
type page struct {
	w   io.Writer
	err error
}

// entryIndent is the width of the label column.
const entryIndent = 11

func (p *page) entry(name, text string) {
	if _, err := fmt.Fprintf(p.w, "%-*s%s\n", entryIndent, name, term.Printable(text)); err != nil {
		p.err = err
	}
}

// problem prints what happened, why, what it affects and what to do, each on its own line.
func (p *page) problem(name string, found *pontoonpb.Problem) {
	what, cause, impact := overview.Parts(found)
	p.entry(name, what)
	for _, line := range [][2]string{{"  Cause", cause}, {"  Impact", impact}, {"  Remedy", found.Remedy}} {
		if line[1] != "" {
			p.entry(line[0], line[1])
		}
	}
}

// newClusterEventsCommand lists the events that the placement leader has recorded.
func newClusterEventsCommand() *cobra.Command {
	var (
		since time.Time
		limit uint
	)
	cmd := cli.NewView(&cobra.Command{
		Use:   "events",
		Short: "List recent cluster events",
		Long: `List the cluster events of the last 14 days: problems raised and cleared, nodes that restarted, joined or
left, jobs, recoveries, and paused schedulers. For changes made by clients, use pontoon audit. For moves of ranges,
use pontoon balance plan.`,
		Example: "  pontoon cluster events\n  pontoon cluster events --since 1h -o json",
	}, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
		resp, err := a.Overview(ctx, &pontoonpb.OverviewRequest{})
		if err != nil {
			return nil, err
		}
		learnOverview(a, resp)
		out := &eventTable{Events: []eventView{}}
		// Events arrive newest first, but those with the same timestamp are in chronological order.
		slices.SortStableFunc(resp.Events, func(x, y *pontoonpb.Event) int {
			return cmp.Compare(x.TimeUnixMs, y.TimeUnixMs)
		})
		events := slices.DeleteFunc(resp.Events, func(e *pontoonpb.Event) bool { return time.UnixMilli(e.TimeUnixMs).Before(since) })
		if limit > 0 && uint(len(events)) > limit {
			events = events[uint(len(events))-limit:]
		}
		for _, e := range events {
			out.Events = append(out.Events, eventView{
				Time: time.UnixMilli(e.TimeUnixMs).UTC(), Kind: e.Kind, Text: e.Text, Node: a.OptionalNode(e.Node), Ended: e.Ended,
			})
		}
		return out, nil
	})
	cli.RegisterSince(cmd, &since)
	cmd.Flags().UintVarP(&limit, "limit", "n", 0, "maximum number of events to list; the newest are kept (0: all)")
	return cmd
}

type eventView struct {
	Time  time.Time `json:"time"`
	Kind  string    `json:"kind"`
	Text  string    `json:"text"`
	Node  string    `json:"node,omitempty"`
	Ended bool      `json:"ended,omitempty"` // the problem is over
}

type eventTable struct {
	Events []eventView `json:"events"` // the oldest first
}

func (l *eventTable) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"TIME", "EVENT"}, "KIND")
	for _, e := range l.Events {
		t.Row(e.Time.Format(cli.TimeLayout), term.Printable(e.Text), e.Kind)
	}
	return t.End()
}
