package admincmd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

// restConfirmedAfter is how long the cluster must be seen at rest. Each query gets a fresh plan, but nodes report only
// every other second, so the first plans may not know of a write or a node's start that preceded the command.
const restConfirmedAfter = 3 * time.Second

func newBalanceWaitCommand() *cobra.Command {
	var (
		o       cli.ChangeOptions
		timeout time.Duration
	)
	cmd := &cobra.Command{
		Use:   "wait",
		Short: "Wait until rebalancing is over",
		Long: `Wait until the cluster is at rest: no step is in progress, queued or blocked, and all nodes are reachable.

The exit code is 3 if the timeout expires first, or if nothing moves while a scheduler is paused. The error has the reason.`,
		Example: "  pontoon balance wait\n  pontoon balance wait --timeout 10m",
		Args:    cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if timeout <= 0 {
				return cli.Usagef("invalid --timeout %v: expected a positive duration", timeout)
			}
			wait := restWait{began: time.Now(), timeout: timeout}
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				err := o.Await(ctx, cmd, func(ctx context.Context) (cli.Stage, error) {
					p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{History: true})
					return wait.observe(time.Now(), p.GetHistory(), err)
				})
				o.Result.Set("atRest", err == nil)
				if err == nil {
					fmt.Fprintln(cmd.OutOrStdout(), "The cluster is at rest.")
				}
				return err
			})
		},
	}
	o.RegisterConnection(cmd.Flags()) // the command changes nothing, so it has no --yes
	o.Result.Register(cmd)
	cmd.Flags().DurationVar(&timeout, "timeout", time.Hour, "how long to wait")
	return cmd
}

// restWait decides when balance wait ends.
type restWait struct {
	began   time.Time
	timeout time.Duration
	resting time.Time // since when every response has said at-rest; zero if the last one did not
}

// observe takes the result of a query for the plan. The timeout does not cut the confirmation of a rest short.
func (w *restWait) observe(now time.Time, h *pontoonpb.BalanceHistory, err error) (cli.Stage, error) {
	if err == nil && h.GetState() == "at-rest" {
		if w.resting.IsZero() {
			w.resting = now
		}
		return cli.Stage{Open: true, Text: h.Text, Done: now.Sub(w.resting) >= restConfirmedAfter}, nil
	}
	w.resting = time.Time{}
	reason := h.GetText()
	if err != nil {
		reason = cli.Plain(err)
	}
	switch {
	case h.GetState() == "paused":
		return cli.Stage{}, &cli.ExitError{Code: cli.ExitUnwell, Err: errors.New(reason)}
	case now.Sub(w.began) >= w.timeout:
		timedOut := fmt.Errorf("timed out after %s: %s", humanize.Duration(w.timeout), reason)
		return cli.Stage{}, &cli.ExitError{Code: cli.ExitUnwell, Err: timedOut}
	}
	return cli.Stage{Open: true, Text: reason}, err
}
