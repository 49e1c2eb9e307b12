package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newJobCommand() *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:   "job",
		Short: "List and cancel operator-requested jobs and pins",
		Long: `A job is a move, merge or scatter that an operator has requested and that has not finished. A pin does no work: it
keeps rebalancing from undoing a move, a leadership transfer or a presplit until it expires. Both have IDs from one sequence.`,
		Example: "  pontoon job list\n  pontoon job cancel 7",
	}, newJobListCommand(), newJobShowCommand(), newJobCancelCommand())
}

const jobArg = "a job ID (see pontoon job list)"

func newJobListCommand() *cobra.Command {
	return cli.NewView(&cobra.Command{
		Use:     "list",
		Short:   "List unfinished jobs, pins and decommissions",
		Example: "  pontoon job list --watch",
	}, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
		p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{})
		if err != nil {
			return nil, err
		}
		out := &jobTable{Jobs: []jobView{}, Decommissions: decommissions(a, p)}
		for _, j := range p.Jobs {
			if v := newJobView(a, j, p); v.Until.IsZero() {
				out.Jobs = append(out.Jobs, v)
			} else {
				out.Pins = append(out.Pins, v)
			}
		}
		return out, nil
	})
}

// runningJobs counts the jobs that still have work to do. A pin only keeps a finished split or move in place.
func runningJobs(jobs []*pontoonpb.JobRecord) (count int) {
	for _, j := range jobs {
		if j.UntilUnix == 0 {
			count++
		}
	}
	return count
}

// decommissions lists the nodes that are leaving. That is a state of the node, so it has no job ID.
func decommissions(a *cli.Conn, p *pontoonpb.PlanReply) (jobs []jobView) {
	for _, n := range newNodeTable(a, p).Nodes {
		if n.State == nodeStates[pontoonpb.NodeState_NODE_LEAVING] {
			now := fmt.Sprintf("%s to move; cancel with pontoon node undrain %s", humanize.Count(n.Replicas, "replica"), n.Name)
			jobs = append(jobs, jobView{Kind: "decommission", From: n.Name, To: a.NodeName(0), Now: now})
		}
	}
	return jobs
}

// awaitJob waits until a job has ended. The cluster does not record how, so stage then gets nil and checks the outcome.
func awaitJob(
	ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, a *cli.Conn, id uint64,
	stage func(*pontoonpb.JobRecord) (cli.Stage, error),
) error {
	err := o.Await(ctx, cmd, func(ctx context.Context) (cli.Stage, error) {
		p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{})
		if err != nil {
			return cli.Stage{}, err
		}
		if i := slices.IndexFunc(p.Jobs, func(j *pontoonpb.JobRecord) bool { return j.Id == id }); i >= 0 {
			return stage(p.Jobs[i])
		}
		return stage(nil)
	})
	if err != nil {
		return fmt.Errorf("job %d: %w", id, err)
	}
	return nil
}

func newJobShowCommand() *cobra.Command {
	var o cli.ViewOptions
	cmd := &cobra.Command{
		Use:               "show JOB",
		Short:             "Show a job and the placement status of its range",
		Example:           "  pontoon job show 7",
		Args:              cli.OneArg(jobArg),
		ValidArgsFunction: cli.FirstArg(o.JobIDs()),
		RunE: func(cmd *cobra.Command, args []string) error {
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				j, p, err := getJob(ctx, a, args[0])
				if err != nil {
					return nil, err
				}
				out := &jobDetail{jobView: newJobView(a, j, p), what: a.JobText(j)}
				if j.RangeId == 0 {
					return out, nil
				}
				explained, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{RangeId: j.RangeId})
				out.Lines = explained.GetLines()
				return out, err
			})
		},
	}
	o.Register(cmd)
	return cmd
}

func newJobCancelCommand() *cobra.Command {
	o := cli.ChangeOptions{Needs: cli.OperatorRole}
	cmd := &cobra.Command{
		Use:               "cancel JOB",
		Short:             "Cancel a job without undoing its completed steps, or release a pin",
		Example:           "  pontoon job cancel 7",
		Args:              cli.OneArg(jobArg),
		ValidArgsFunction: cli.FirstArg(o.JobIDs()),
		RunE: func(cmd *cobra.Command, args []string) error {
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				j, _, err := getJob(ctx, a, args[0])
				if err != nil {
					return err
				}
				o.Result.Set("job", j.Id)
				o.Result.Set("kind", j.Kind)
				noun, ended := "Job", "cancelled"
				if j.UntilUnix != 0 {
					noun, ended = "Pin", "released"
				}
				fmt.Fprintf(cmd.OutOrStdout(), "%s %d will be %s: %s.\n", noun, j.Id, ended, a.JobText(j))
				if ok, err := o.Agreed(cmd); !ok {
					return err
				}
				if _, err := a.JobEnd(ctx, &pontoonpb.EndJob{Id: j.Id}); err != nil {
					return err
				}
				fmt.Fprintf(cmd.OutOrStdout(), "%s %d %s.\n", noun, j.Id, ended)
				return nil
			})
		},
	}
	o.RegisterWithResult(cmd, false)
	return cmd
}

func getJob(ctx context.Context, a *cli.Conn, arg string) (*pontoonpb.JobRecord, *pontoonpb.PlanReply, error) {
	id, err := strconv.ParseUint(arg, 10, 64)
	if err != nil {
		return nil, nil, cli.Usagef("invalid job ID %q: expected a number from pontoon job list", arg)
	}
	p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{})
	if err != nil {
		return nil, nil, err
	}
	i := slices.IndexFunc(p.Jobs, func(j *pontoonpb.JobRecord) bool { return j.Id == id })
	if i < 0 {
		return nil, nil, fmt.Errorf("job %d not found; it may have finished", id)
	}
	return p.Jobs[i], p, nil
}

// jobView is a job as it is printed.
type jobView struct {
	ID      uint64    `json:"id"`
	Kind    string    `json:"kind"`
	Range   uint64    `json:"range"`
	From    string    `json:"from"`
	To      string    `json:"to"`
	Created time.Time `json:"created,omitzero"`
	Until   time.Time `json:"until,omitzero"` // when a pin expires
	Keys    string    `json:"keys,omitempty"` // the keys that a pin or a scatter covers
	Now     string    `json:"now"`            // the step in progress

	DoneBytes  uint64 `json:"doneBytes,omitempty"` // of a copy in progress
	TotalBytes uint64 `json:"totalBytes,omitempty"`

	span string // Keys, for tables
}

func newJobView(a *cli.Conn, j *pontoonpb.JobRecord, p *pontoonpb.PlanReply) jobView {
	v := jobView{
		ID: j.Id, Kind: j.Kind, Range: j.RangeId, From: a.NodeName(j.From), To: a.NodeName(j.To), Created: time.Unix(j.CreatedUnix, 0).UTC(),
	}
	if len(j.End) > 0 {
		v.Keys = ids.KeyString(j.Start) + " to " + cli.EndText(&pontoonpb.Descriptor{Start: j.Start, End: j.End})
		v.span = keynames.Between(j.Start, j.End)
	}
	switch {
	case j.UntilUnix != 0:
		v.Until = time.Unix(j.UntilUnix, 0).UTC()
		v.Now = "expires at " + v.Until.Format(time.RFC3339)
		return v
	case j.Pending > 0:
		v.Now = humanize.Count(j.Pending, "range") + " to move"
	default:
		v.Now = betweenSteps(j, p)
	}
	for _, s := range p.UnderWay {
		if concerns(s, j) {
			step := newStepView(a, s)
			v.Now, v.DoneBytes, v.TotalBytes = s.Kind+" for "+step.forText(), s.DoneBytes, s.TotalBytes
		}
	}
	return v
}

func concerns(s *pontoonpb.PlanStep, j *pontoonpb.JobRecord) bool {
	return s.RangeId != 0 && (s.RangeId == j.RangeId || s.RangeId == j.Other)
}

// betweenSteps describes a job that has no step in progress. It is waiting only if the plan gives a reason.
func betweenSteps(j *pontoonpb.JobRecord, p *pontoonpb.PlanReply) string {
	ofJob := func(s *pontoonpb.PlanStep) bool { return concerns(s, j) }
	if i := slices.IndexFunc(p.Steps, ofJob); i >= 0 {
		return "next: " + p.Steps[i].Kind
	}
	if i := slices.IndexFunc(p.Refusals, ofJob); i >= 0 {
		return p.Refusals[i].Reason
	}
	return "between steps"
}

// jobTable lists pins and decommissions separately, because scripts wait until Jobs is empty or cancel all of them.
type jobTable struct {
	Jobs          []jobView `json:"jobs"`
	Pins          []jobView `json:"pins,omitempty"`
	Decommissions []jobView `json:"decommissions,omitempty"`
}

func (l *jobTable) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"JOB", "KIND", "RANGE", "FROM", "TO", "NOW"}, "CREATED")
	for _, j := range slices.Concat(l.Jobs, l.Decommissions) {
		id, of, created := "-", cmp.Or(j.span, "-"), "-"
		if j.ID != 0 {
			id, created = fmt.Sprint(j.ID), j.Created.Format(time.RFC3339)
		}
		if j.Range != 0 {
			of = fmt.Sprint(j.Range)
		}
		t.Row(id, j.Kind, of, j.From, j.To, j.Now, created)
	}
	if err := t.End(); err != nil || len(l.Pins) == 0 {
		return err
	}
	fmt.Fprintln(w)
	t = term.NewTable(w, wide, []string{"PIN", "KIND", "KEYS", "NODE", "EXPIRES"}, "RANGE", "CREATED")
	for _, j := range l.Pins {
		t.Row(j.ID, j.Kind, j.span, j.To, j.Until.Format(time.RFC3339), numberOrNone(j.Range), j.Created.Format(time.RFC3339))
	}
	return t.End()
}

// jobDetail is the output of job show.
type jobDetail struct {
	jobView
	Lines []string `json:"lines"`
	what  string
}

func (j *jobDetail) Print(w io.Writer, _ bool) error {
	noun := "Job"
	if !j.Until.IsZero() {
		noun = "Pin"
	}
	err := term.Facts(w,
		noun, strconv.FormatUint(j.ID, 10),
		"What", j.what,
		"Created", j.Created.Format(time.RFC3339),
		"Now", j.Now)
	if err != nil {
		return err
	}
	fmt.Fprintln(w)
	return (&cli.Lines{Lines: j.Lines}).Print(w, false)
}
