package admincmd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newJobCommand() *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:     "job",
		Short:   "List and cancel operator-requested jobs",
		Example: "  pontoon job list\n  pontoon job cancel 7",
	}, newJobListCommand(), newJobShowCommand(), newJobCancelCommand())
}

const jobArg = "a job ID (see pontoon job list)"

func newJobListCommand() *cobra.Command {
	var o cli.ViewOptions
	cmd := &cobra.Command{
		Use:               "list",
		Short:             "List unfinished jobs",
		Example:           "  pontoon job list --watch",
		Args:              cli.NoArgs,
		ValidArgsFunction: cli.NoFile,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{})
				if err != nil {
					return nil, err
				}
				out := &jobTable{Jobs: []jobView{}}
				for _, j := range p.Jobs {
					out.Jobs = append(out.Jobs, newJobView(a, j, p))
				}
				return out, nil
			})
		},
	}
	o.Register(cmd)
	return cmd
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
				out := &jobDetail{jobView: newJobView(a, j, p)}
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

// getJob finds a job by its id.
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

// newJobView is a job as it is printed.
type jobView struct {
	ID      uint64    `json:"id"`
	Kind    string    `json:"kind"`
	Range   uint64    `json:"range"`
	From    string    `json:"from"`
	To      string    `json:"to"`
	Created time.Time `json:"created"`
	Now     string    `json:"now"` // the step in progress
}

func newJobView(a *cli.Conn, j *pontoonpb.JobRecord, p *pontoonpb.PlanReply) jobView {
	v := jobView{
		ID: j.Id, Kind: j.Kind, Range: j.RangeId, From: a.NodeName(j.From), To: a.NodeName(j.To), Created: time.Unix(j.CreatedUnix, 0).UTC(),
		Now: "waits for its turn",
	}
	for _, s := range p.UnderWay {
		if s.RangeId == j.RangeId {
			v.Now = fmt.Sprintf("%s for %s", s.Kind, humanize.Duration(time.Duration(s.SinceMs)*time.Millisecond))
		}
	}
	return v
}

type jobTable struct {
	Jobs []jobView `json:"jobs"`
}

func (l *jobTable) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"JOB", "KIND", "RANGE", "FROM", "TO", "NOW"}, "CREATED")
	for _, j := range l.Jobs {
		t.Row(j.ID, j.Kind, j.Range, j.From, j.To, j.Now, j.Created.Format(time.RFC3339))
	}
	return t.End()
}

// jobDetail is the output of job show.
type jobDetail struct {
	jobView
	Lines []string `json:"lines"`
}

func (j *jobDetail) Print(w io.Writer, _ bool) error {
	err := term.Facts(w,
		"Job", strconv.FormatUint(j.ID, 10),
		"What", fmt.Sprintf("%s range %d from %s to %s", j.Kind, j.Range, j.From, j.To),
		"Created", j.Created.Format(time.RFC3339),
		"Now", j.Now)
	if err != nil {
		return err
	}
	fmt.Fprintln(w)
	return (&cli.Lines{Lines: j.Lines}).Print(w, false)
}
