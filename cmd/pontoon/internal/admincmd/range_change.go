package admincmd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newRangeMergeCommand() *cobra.Command {
	o := cli.ChangeOptions{Needs: cli.OperatorRole}
	cmd := &cobra.Command{
		Use:   "merge RANGE",
		Short: "Merge a range with the next range in key order",
		Long: `Merge a range with the next range in key order. If their replicas are on different nodes, a job first moves those
of the next range. The merge ends any pin of the next range.`,
		Example:           "  pontoon range merge 3\n  pontoon range merge 3 --dry-run",
		Args:              cli.OneArg("the ID of the left-hand range (see pontoon range list)"),
		ValidArgsFunction: cli.FirstArg(o.RangeIDs()),
		RunE: func(cmd *cobra.Command, args []string) error {
			return onRange(&o, cmd, args[0], func(ctx context.Context, a *cli.Conn, d *pontoonpb.Descriptor) error {
				return mergeRange(ctx, &o, cmd, a, d.Id)
			})
		},
	}
	o.RegisterWithResult(cmd, true)
	return cmd
}

func mergeRange(ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, a *cli.Conn, id uint64) error {
	out := cmd.OutOrStdout()
	req := &pontoonpb.RangeMergeRequest{RangeId: id, Preview: true, Align: true}
	resp, err := a.RangeMerge(ctx, req)
	if err != nil {
		return err
	}
	left, right := resp.Before[0], resp.Before[1]
	o.Result.Set("absorbed", right.Id)
	printLines(out, resp.Lines...)
	if ok, err := o.Agreed(cmd); !ok {
		return err
	}
	req.Preview, req.Other = false, right.Id
	if resp, err = a.RangeMerge(ctx, req); err != nil {
		return err
	}
	o.Result.Set("job", resp.Job)
	if resp.Job == 0 || o.NoWait {
		printLines(out, resp.Lines...)
		return nil
	}
	var whole *pontoonpb.Descriptor
	err = awaitJob(ctx, o, cmd, a, resp.Job, func(j *pontoonpb.JobRecord) (cli.Stage, error) {
		if j != nil {
			return cli.Stage{Text: fmt.Sprintf("moving range %d to the nodes of range %d", right.Id, left.Id)}, nil
		}
		now, err := a.RangeShow(ctx, &pontoonpb.RangeShowRequest{RangeId: id})
		if err != nil {
			return cli.Stage{}, err
		}
		if whole = now.GetRange().GetRange(); bytes.Compare(whole.GetEnd(), right.Start) <= 0 {
			return cli.Stage{}, fmt.Errorf("it ended without merging the ranges; see pontoon range explain %d", right.Id)
		}
		return cli.Stage{Share: 1, Text: "merged", Done: true}, nil
	})
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "Range %d now spans %s.\n", whole.Id, keynames.Between(whole.Start, whole.End))
	return nil
}

// pinFlag is how long the result of a move or a transfer is protected from rebalancing.
type pinFlag struct{ time.Duration }

func (p *pinFlag) register(cmd *cobra.Command) {
	cmd.Flags().DurationVar(&p.Duration, "pin", time.Hour, "how long rebalancing must not undo the change; 0 to allow it at once")
}

func (p *pinFlag) seconds() (int64, error) {
	if p.Duration != 0 && p.Duration < time.Second {
		return 0, cli.Usagef("invalid --pin %v: expected 0, or at least 1s", p.Duration)
	}
	return int64(p.Duration / time.Second), nil
}

// onRange connects to the cluster and finds the range that an argument names.
func onRange(o *cli.ChangeOptions, cmd *cobra.Command, arg string, run func(context.Context, *cli.Conn, *pontoonpb.Descriptor) error) error {
	req, err := rangeNamed(arg)
	if err != nil {
		return err
	}
	return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
		resp, err := a.RangeShow(ctx, req)
		if err != nil {
			return err
		}
		o.Result.Set("range", resp.GetRange().GetRange().GetId())
		return run(ctx, a, resp.GetRange().GetRange())
	})
}

func newRangeTransferCommand() *cobra.Command {
	var (
		o   = cli.ChangeOptions{Needs: cli.OperatorRole}
		to  string
		pin pinFlag
	)
	cmd := &cobra.Command{
		Use:   "transfer-leader RANGE --to NODE",
		Short: "Transfer a range's leadership to another replica",
		Long: `Transfer a range's leadership to another replica, and pin it there. A drain, a decommission or a failure of the node
still moves it. pontoon job list shows the pin, and pontoon job cancel releases it.`,
		Example:           "  pontoon range transfer-leader 3 --to n2\n  pontoon range transfer-leader 3 --to n2 --pin 8h",
		Args:              cli.OneArg("a range ID (see pontoon range list) or a key"),
		ValidArgsFunction: cli.FirstArg(o.RangeIDs()),
		RunE: func(cmd *cobra.Command, args []string) error {
			if to == "" {
				return cli.Usagef("--to is required: specify the node to transfer leadership to")
			}
			seconds, err := pin.seconds()
			if err != nil {
				return err
			}
			return onRange(&o, cmd, args[0], func(ctx context.Context, a *cli.Conn, d *pontoonpb.Descriptor) error {
				node, err := a.NodeNamed(ctx, to)
				if err != nil {
					return err
				}
				return transferLeader(ctx, &o, cmd, a, &pontoonpb.RangeTransferRequest{RangeId: d.Id, To: node, PinSeconds: seconds})
			})
		},
	}
	o.RegisterWithResult(cmd, true)
	pin.register(cmd)
	cmd.Flags().StringVar(&to, "to", "", "name or ID of the node to transfer leadership to")
	cli.CompleteBy(cmd, "to", o.NodeNames())
	return cmd
}

// transferRetry is the time after which a leadership transfer is requested again. A leader tries for one second, so a
// transfer that has not happened by then has failed.
const transferRetry = 2 * time.Second

func transferLeader(ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, a *cli.Conn, req *pontoonpb.RangeTransferRequest) error {
	out, id, to := cmd.OutOrStdout(), req.RangeId, req.To
	now, err := a.RangeShow(ctx, &pontoonpb.RangeShowRequest{RangeId: id})
	if err != nil {
		return err
	}
	req.Preview = true
	resp, err := a.RangeTransfer(ctx, req)
	if err != nil {
		return err
	}
	o.Result.Set("from", a.NodeName(now.Range.Leader))
	o.Result.Set("to", a.NodeName(to))
	if now.Range.Leader == to && (!cmd.Flags().Changed("pin") || req.PinSeconds == 0) {
		fmt.Fprintf(out, "%s is already the leader of range %d.\n", a.NodeName(to), id)
		return nil
	}
	printLines(out, resp.Lines...)
	if ok, err := o.Agreed(cmd); !ok {
		return err
	}
	req.Preview = false
	for begun := time.Now(); ; {
		if resp, err = a.RangeTransfer(ctx, req); err != nil {
			return err
		}
		if o.NoWait {
			printLines(out, resp.Lines...)
			return nil
		}
		for asked := time.Now(); time.Since(asked) < transferRetry && clock.Sleep(ctx, cli.AskFirst); {
			now, err := a.RangeShow(ctx, &pontoonpb.RangeShowRequest{RangeId: id})
			switch {
			case err != nil:
				return err
			case now.Range.Leader == to:
				fmt.Fprintf(out, "%s is now the leader of range %d.\n", a.NodeName(to), id)
				printLines(out, resp.Lines...)
				return nil
			case time.Since(begun) > o.Timeout:
				return fmt.Errorf("range %d is still led by %s: the replica on %s may be lagging, or leadership moved "+
					"back; see pontoon range explain %d",
					id, a.NodeName(now.Range.Leader), a.NodeName(to), id)
			}
		}
		if ctx.Err() != nil {
			return &cli.ExitError{Code: cli.ExitInterrupted, Err: errors.New("stopped waiting")}
		}
	}
}

func newRangeMoveCommand() *cobra.Command {
	var (
		o        = cli.ChangeOptions{Needs: cli.OperatorRole}
		from, to string
		pin      pinFlag
	)
	cmd := &cobra.Command{
		Use:   "move RANGE --from NODE --to NODE",
		Short: "Move a replica to another node",
		Long: `Move one of a range's replicas to another node. The old replica is removed only after the new one has
caught up, so fault tolerance does not drop during the move.

The range is then pinned. Repair, decommissioning, failure domains and placement rules override a pin, and the preview
says so if they would undo the move. pontoon job list shows the pin, and pontoon job cancel releases it.`,
		Example: `  pontoon range move 3 --from n1 --to n4
  pontoon range move 3 --from n1 --to n4 --dry-run`,
		Args:              cli.OneArg("a range ID (see pontoon range list) or a key"),
		ValidArgsFunction: cli.FirstArg(o.RangeIDs()),
		RunE: func(cmd *cobra.Command, args []string) error {
			if from == "" || to == "" {
				return cli.Usagef("--from and --to are required: specify the source and target nodes")
			}
			seconds, err := pin.seconds()
			if err != nil {
				return err
			}
			return onRange(&o, cmd, args[0], func(ctx context.Context, a *cli.Conn, d *pontoonpb.Descriptor) error {
				m := move{rangeID: d.Id, pinSeconds: seconds}
				var err error
				if m.from, err = a.NodeNamed(ctx, from); err != nil {
					return err
				}
				if m.to, err = a.NodeNamed(ctx, to); err != nil {
					return err
				}
				return moveReplica(ctx, &o, cmd, a, &m)
			})
		},
	}
	o.RegisterWithResult(cmd, true)
	pin.register(cmd)
	cmd.Flags().StringVar(&from, "from", "", "name or ID of the node to move the replica from")
	cmd.Flags().StringVar(&to, "to", "", "name or ID of the node to move the replica to")
	cli.CompleteBy(cmd, "from", o.NodeNames())
	cli.CompleteBy(cmd, "to", o.NodeNames())
	return cmd
}

// move is the move of a replica to another node.
type move struct {
	rangeID, from, to, job uint64
	pinSeconds             int64
}

func moveReplica(ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, a *cli.Conn, m *move) error {
	out := cmd.OutOrStdout()
	o.Result.Set("from", a.NodeName(m.from))
	o.Result.Set("to", a.NodeName(m.to))
	req := &pontoonpb.RangeMoveRequest{RangeId: m.rangeID, From: m.from, To: m.to, PinSeconds: m.pinSeconds, Preview: true}
	resp, err := a.RangeMove(ctx, req)
	if err != nil {
		return err
	}
	printLines(out, resp.Lines...)
	if ok, err := o.Agreed(cmd); !ok {
		return err
	}
	req.Preview = false
	if resp, err = a.RangeMove(ctx, req); err != nil {
		return err
	}
	o.Result.Set("job", resp.Job)
	m.job = resp.Job
	if o.NoWait {
		printLines(out, resp.Lines...)
		return nil
	}
	if err := o.Await(ctx, cmd, func(ctx context.Context) (cli.Stage, error) { return m.look(ctx, a) }); err != nil {
		return fmt.Errorf("job %d: %w", m.job, err)
	}
	fmt.Fprintf(out, "Range %d has moved from %s to %s.\n", m.rangeID, a.NodeName(m.from), a.NodeName(m.to))
	printLines(out, resp.Lines[min(1, len(resp.Lines)):]...) // the first announces the job, and the others say how long this lasts
	return nil
}

// The copy takes most of a move's time, and this part of its progress bar.
const copyFrom, copyTo = 0.1, 0.9

// look polls the progress of the move.
func (m *move) look(ctx context.Context, a *cli.Conn) (cli.Stage, error) {
	s, err := m.progress(ctx, a)
	if err != nil || s.Share >= copyTo {
		return s, err
	}
	p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{RangeId: m.rangeID})
	for _, step := range p.GetUnderWay() {
		if step.RangeId == m.rangeID && step.Node == m.to && step.TotalBytes > 0 && s.Share > 0 {
			s.Share = copyFrom + (copyTo-copyFrom)*float64(step.DoneBytes)/float64(step.TotalBytes)
			s.Text += fmt.Sprintf(": %s of %s", humanize.Bytes(step.DoneBytes), humanize.Bytes(step.TotalBytes))
		}
	}
	if s.Share > 0 {
		return s, nil // the bytes are optional
	}
	if err != nil || slices.ContainsFunc(p.Jobs, func(j *pontoonpb.JobRecord) bool { return j.Id == m.job }) {
		return s, err
	}
	// No job is left for the move: either it has just been completed, or it will never happen.
	if s, err = m.progress(ctx, a); err != nil || s.Done {
		return s, err
	}
	return s, fmt.Errorf("ended without moving range %d; see pontoon range explain %d", m.rangeID, m.rangeID)
}

// progress derives the progress of the move from the range's replicas.
func (m *move) progress(ctx context.Context, a *cli.Conn) (cli.Stage, error) {
	resp, err := a.RangeShow(ctx, &pontoonpb.RangeShowRequest{RangeId: m.rangeID})
	if err != nil {
		return cli.Stage{}, err
	}
	var old, fresh *pontoonpb.ReplicaDescriptor
	for _, r := range resp.Range.Range.Replicas {
		switch r.Node {
		case m.from:
			old = r
		case m.to:
			fresh = r
		}
	}
	copied := slices.ContainsFunc(resp.Range.Replicas, func(p *pontoonpb.ReplicaStatus) bool { return p.Node == m.to && p.AppliedIndex > 0 })
	switch to := a.NodeName(m.to); {
	case fresh == nil:
		return cli.Stage{Text: "queued"}, nil
	case !fresh.Learner && old == nil:
		return cli.Stage{Share: 1, Text: to + " has the replica", Done: true}, nil
	case !fresh.Learner:
		return cli.Stage{Share: copyTo, Text: to + " is a voter; removing the replica on " + a.NodeName(m.from)}, nil
	case copied:
		return cli.Stage{Share: 0.7, Text: to + " is catching up"}, nil
	default:
		return cli.Stage{Share: copyFrom, Text: to + " is receiving a snapshot"}, nil
	}
}
