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
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newJobCommand() *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:     "job",
		Short:   "List and cancel operator-requested jobs and pins",
		Example: "  pontoon job list\n  pontoon job cancel 7",
	}, newJobListCommand(), newJobShowCommand(), newJobCancelCommand())
}

const jobArg = "a job ID (see pontoon job list)"

func newJobListCommand() *cobra.Command {
	var o cli.ViewOptions
	cmd := &cobra.Command{
		Use:               "list",
		Short:             "List unfinished jobs, pins and decommissions",
		Example:           "  pontoon job list --watch",
		Args:              cli.NoArgs,
		ValidArgsFunction: cli.NoFile,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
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
		},
	}
	o.Register(cmd)
	return cmd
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
	var o cli.ChangeOptions
	cmd := &cobra.Command{
		Use:               "cancel JOB",
		Short:             "Cancel a job without undoing its completed steps",
		Example:           "  pontoon job cancel 7",
		Args:              cli.OneArg(jobArg),
		ValidArgsFunction: cli.FirstArg(o.JobIDs()),
		RunE: func(cmd *cobra.Command, args []string) error {
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				j, _, err := getJob(ctx, a, args[0])
				if err != nil {
					return err
				}
				fmt.Fprintf(cmd.OutOrStdout(), "Job %d will be cancelled: %s.\n", j.Id, a.JobText(j))
				if ok, err := o.Agreed(cmd); !ok {
					return err
				}
				if _, err := a.JobEnd(ctx, &pontoonpb.EndJob{Id: j.Id}); err != nil {
					return err
				}
				fmt.Fprintf(cmd.OutOrStdout(), "Job %d cancelled.\n", j.Id)
				return nil
			})
		},
	}
	o.Register(cmd, false)
	return cmd
}

func getJob(ctx context.Context, a *cli.Conn, arg string) (*pontoonpb.JobRecord, *pontoonpb.PlanReply, error) {
	id, err := strconv.ParseUint(arg, 10, 64)
	if err != nil {
		return nil, nil, &cli.UsageError{Err: fmt.Errorf("invalid job ID %q: expected a number from pontoon job list", arg)}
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
}

func newJobView(a *cli.Conn, j *pontoonpb.JobRecord, p *pontoonpb.PlanReply) jobView {
	v := jobView{
		ID: j.Id, Kind: j.Kind, Range: j.RangeId, From: a.NodeName(j.From), To: a.NodeName(j.To), Created: time.Unix(j.CreatedUnix, 0).UTC(),
		Now: "waits for its turn",
	}
	if len(j.End) > 0 {
		v.Keys = cli.JobKeys(j)
	}
	switch {
	case j.UntilUnix != 0:
		v.Until = time.Unix(j.UntilUnix, 0).UTC()
		v.Now = "expires at " + v.Until.Format(time.RFC3339)
		return v
	case j.Pending > 0:
		v.Now = humanize.Count(j.Pending, "range") + " to move"
	}
	for _, s := range p.UnderWay {
		if s.RangeId == j.RangeId || s.RangeId == j.Other {
			step := newStepView(a, s)
			v.Now, v.DoneBytes, v.TotalBytes = s.Kind+" for "+step.forText(), s.DoneBytes, s.TotalBytes
		}
	}
	return v
}

// jobTable lists pins and decommissions separately, because scripts wait until Jobs is empty or cancel all of them.
type jobTable struct {
	Jobs          []jobView `json:"jobs"`
	Pins          []jobView `json:"pins,omitempty"`
	Decommissions []jobView `json:"decommissions,omitempty"`
}

func (l *jobTable) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"JOB", "KIND", "RANGE", "FROM", "TO", "NOW"}, "CREATED")
	for _, j := range slices.Concat(l.Jobs, l.Pins, l.Decommissions) {
		id, of, created := "-", cmp.Or(j.Keys, "-"), "-"
		if j.ID != 0 {
			id, created = fmt.Sprint(j.ID), j.Created.Format(time.RFC3339)
		}
		if j.Range != 0 {
			of = fmt.Sprint(j.Range)
		}
		t.Row(id, j.Kind, of, j.From, j.To, j.Now, created)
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
	err := term.Facts(w,
		"Job", strconv.FormatUint(j.ID, 10),
		"What", j.what,
		"Created", j.Created.Format(time.RFC3339),
		"Now", j.Now)
	if err != nil {
		return err
	}
	fmt.Fprintln(w)
	return (&cli.Lines{Lines: j.Lines}).Print(w, false)
}
