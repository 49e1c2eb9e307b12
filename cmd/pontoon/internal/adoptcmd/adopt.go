// Package adoptcmd is the command line of package adopt.
package adoptcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"
)

// Command returns pontoon adopt.
func Command() *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:   "adopt",
		Short: "Move a running etcd or a snapshot into a prefix of this cluster",
		Long: `Move a running etcd, one prefix of it, or a snapshot into a prefix of a cluster that is serving others. Values,
leases and the order of revisions are kept. History, versions, the revisions of keys, users and roles are not.`,
		Example: `  pontoon adopt start blue --from old:2379 --prefix /registry/ --as /blue/
  pontoon adopt status
  pontoon adopt cut blue --stop-source`,
	}, newStartCommand(), newStatusCommand(), newCutCommand(), newAbortCommand(), newForgetCommand())
}

// options are common to the commands that change an adoption.
type options struct {
	change  cli.ChangeOptions
	sources sources
	rate    string

	tenant string

	recopy, acceptDeletions, unordered, force bool
}

func (o *options) register(cmd *cobra.Command) {
	cmd.ValidArgsFunction = cli.NoFile
	o.change.RegisterWithOutput(cmd)
}

func (o *options) registerCopy(cmd *cobra.Command) {
	o.register(cmd)
	o.sources.register(cmd.Flags())
	cmd.Flags().StringVar(&o.rate, "rate", defaultRate, "bytes per second at which the source is scanned")
	cmd.Flags().BoolVar(&o.acceptDeletions, "accept-deletions", false, "delete keys that the source lacks even if a restore may have lost them")
	cmd.Flags().BoolVar(&o.recopy, "recopy", false, "overwrite a copy that has stopped, or that lacks the order of the source's revisions")
	cmd.Flags().BoolVar(&o.unordered, "unordered", false, "from now on, keep only the order of keys with leases; faster, but it reorders queues")
}

const defaultRate = "32MiB"

// run connects, calls do, and prints its result. The preview goes to the standard error if the output is for a program.
func (o *options) run(cmd *cobra.Command, do func(context.Context, *cli.Conn, *adopt.Adopter) (*result, error)) error {
	rate, err := cli.ParseSize(cmp.Or(o.rate, defaultRate))
	if err = cmp.Or(err, o.change.CheckOutput(), o.sources.check()); err != nil {
		return &cli.UsageError{Err: err}
	}
	errs := cmd.ErrOrStderr()
	defer o.sources.close()
	return o.change.Change(cmd, func(ctx context.Context, conn *cli.Conn) (cli.Answer, error) {
		a, err := newAdopter(ctx, conn)
		if err != nil {
			return nil, err
		}
		o.sources.timeout = o.change.Timeout
		a.Dial, a.Rate, a.Progress = o.sources.dial, int64(rate), progressTo(errs)
		a.AcceptDeletions, a.Unordered, a.AllowUnowned = o.acceptDeletions, o.unordered, o.force
		a.Notice = func(text string) { fmt.Fprintln(errs, text) }
		r, err := do(ctx, conn, a)
		if _, isStatus := status.FromError(err); err != nil && isStatus {
			return nil, errors.New(err.Error()) // it names its cluster, and WithConn would blame the destination
		} else if err != nil {
			return nil, err
		}
		r.DryRun = o.change.DryRun
		return r, nil
	})
}

// newAdopter first makes a request without retries, so that a wrong address or user fails at once.
func newAdopter(ctx context.Context, conn *cli.Conn) (*adopt.Adopter, error) {
	_, err := conn.KV.Range(ctx, &pb.RangeRequest{Key: []byte(gate.StatePrefix)})
	return &adopt.Adopter{Destination: conn.GRPC, Clock: clock.Machine{}}, err
}

func newAbortCommand() *cobra.Command {
	var o options
	cmd := &cobra.Command{
		Use:   "abort NAME",
		Short: "Cancel an adoption and delete its copy",
		Long: "Cancel an adoption that is not cut: delete its keys and leases from this cluster, and reopen the prefix.\n" +
			"If its record was deleted, only reopen the prefix.",
		Example: "  pontoon adopt abort blue",
	}
	o.registerRemoval(cmd, "The keys that were copied to %q will be deleted. Nothing is copied back, so make sure that the source still exists.\n",
		(*adopt.Adopter).CheckAbort, (*adopt.Adopter).Abort)
	o.sources.register(cmd.Flags())
	return cmd
}

func newForgetCommand() *cobra.Command {
	var o options
	cmd := &cobra.Command{
		Use:     "forget NAME",
		Short:   "Remove the record of a completed adoption",
		Long:    "Remove the record of an adoption whose prefix accepts writes, so that its name can be used again. The adopted keys stay.",
		Example: "  pontoon adopt forget blue",
	}
	o.registerRemoval(cmd, "The record will be removed. The keys in %q stay.\n", (*adopt.Adopter).CheckForget, (*adopt.Adopter).Forget)
	return cmd
}

func (o *options) registerRemoval(
	cmd *cobra.Command, preview string, check func(*adopt.Adopter, context.Context, *adopt.Record) error,
	remove func(*adopt.Adopter, context.Context, string) error,
) {
	o.register(cmd)
	cmd.Args = cli.OneArg("the adoption's name")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return o.run(cmd, func(ctx context.Context, _ *cli.Conn, a *adopt.Adopter) (*result, error) {
			rec, err := a.Get(ctx, args[0])
			if errors.Is(err, adopt.ErrNotFound) {
				return o.openOrphan(ctx, cmd, a, args[0], err)
			}
			if err = cmp.Or(err, check(a, ctx, &rec)); err != nil {
				return nil, err
			}
			fmt.Fprintf(cmd.OutOrStdout(), preview, rec.As)
			if rec.Diverged != "" && !rec.Phase.IsCut() {
				fmt.Fprintln(cmd.OutOrStdout(), "Warning: the source may have been restored or replaced, so only this copy may have the latest writes.")
			}
			if ok, err := o.change.Agreed(cmd); !ok {
				return &result{}, err
			}
			return &result{Removed: rec.Name, text: "Removed the adoption " + rec.Name + "."}, remove(a, ctx, rec.Name)
		})
	}
}

// openOrphan ends an adoption whose record was deleted. It returns notFound if nothing is left of it.
func (o *options) openOrphan(ctx context.Context, cmd *cobra.Command, a *adopt.Adopter, name string, notFound error) (*result, error) {
	orphan, err := a.FindOrphan(ctx, name)
	if orphan == nil {
		return nil, cmp.Or(err, notFound)
	}
	fmt.Fprintf(cmd.OutOrStdout(), "The record of %s was deleted. The keys from %q on will accept writes again. "+
		"Those that were copied stay, and may be incomplete. If a cut has stopped the source, it stays stopped.\n", name, orphan.Spans[0].Start)
	if ok, err := o.change.Agreed(cmd); !ok {
		return &result{}, err
	}
	return &result{Removed: name, text: "Removed the adoption " + name + "."}, a.OpenOrphan(ctx, orphan)
}
