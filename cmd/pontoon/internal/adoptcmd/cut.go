package adoptcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/spf13/cobra"
)

// defaultHistory is what kube-apiserver's own compaction keeps.
const defaultHistory = 5 * time.Minute

func newCutCommand() *cobra.Command {
	var (
		o       options
		how     adopt.CutOptions
		stopped bool
	)
	cmd := &cobra.Command{
		Use:   "cut NAME…",
		Short: "Apply the source's last changes and open the prefix",
		Long: `Compare all keys and rehearse the pause. Then stop the source, apply and compare its last changes, start the leases'
TTLs, and open the prefix to clients. Several adoptions are cut together or not at all.
A failed cut reopens the source, unless clients may have moved. An interrupted cut can be repeated.`,
		Example: "  pontoon adopt cut blue blue-events --stop-source\n  pontoon adopt cut green --writers-stopped",
		RunE: func(cmd *cobra.Command, names []string) error {
			if err := checkCut(names, how, stopped); err != nil {
				return &cli.UsageError{Err: err}
			}
			if how.Force && o.recopy {
				return cli.Usagef("--recopy needs the source: omit it or --force")
			}
			if len(names) > 1 && o.sources.flags.String() != "" {
				return cli.Usagef("--from and --from-snapshot apply to one adoption: omit them to use the stored sources")
			}
			if !stopped {
				how.Quiet = 0
			}
			return o.run(cmd, func(ctx context.Context, conn *cli.Conn, a *adopt.Adopter) (*result, error) {
				return o.cut(ctx, cmd, conn, a, names, how)
			})
		},
	}
	o.registerCopy(cmd)
	fs := cmd.Flags()
	fs.BoolVar(&how.StopSource, "stop-source", false, "stop writes to the source: to all keys of an etcd, or to the adopted keys of a Pontoon")
	fs.BoolVar(&stopped, "writers-stopped", false, "you have stopped the source's writers, or revoked their permission")
	fs.DurationVar(&how.Quiet, "quiet-period", time.Second, "with --writers-stopped, how long no adopted key may change")
	fs.BoolVar(&how.Force, "force", false, "the source is lost: open the copy at its last whole revision")
	fs.BoolVar(&how.AllowPartial, "allow-partial", false, "with --force, open the copy even if it is incomplete or mixes revisions")
	fs.DurationVar(&how.KeepHistory, "keep-history", defaultHistory, "history that this cluster's other clients need; a cut that compacts it waits for that")
	fs.DurationVar(&how.MaxPause, "max-pause", 10*time.Second, "give up and reopen the source after this time; the rehearsal may take half of it")
	return cmd
}

func checkCut(names []string, how adopt.CutOptions, stopped bool) error {
	switch {
	case len(names) == 0:
		return errors.New("expected the names of the adoptions")
	case how.StopSource && stopped || how.Force && (how.StopSource || stopped):
		return errors.New("expected only one of --stop-source, --writers-stopped and --force")
	case how.AllowPartial && !how.Force:
		return errors.New("--allow-partial requires --force")
	case how.Quiet <= 0 || how.MaxPause <= 0 || how.KeepHistory < 0:
		return errors.New("invalid duration: expected a positive --quiet-period and --max-pause, and a --keep-history of at least 0")
	}
	return nil
}

func (o *options) cut(
	ctx context.Context, cmd *cobra.Command, conn *cli.Conn, a *adopt.Adopter, names []string, how adopt.CutOptions,
) (*result, error) {
	w, done := cmd.OutOrStdout(), true
	var recopies []string
	for _, name := range names {
		rec, err := a.Get(ctx, name)
		if err == nil && how.Force {
			err = a.CheckLost(ctx, &rec)
		} else if err == nil {
			err = a.CheckClosed(ctx, &rec)
		}
		a.AddConsent(&rec.Spec)
		if err == nil && o.recopy && rec.NeedsRecopy() {
			o.previewRecopy(w, &rec)
			recopies = append(recopies, name)
		} else if err == nil && !how.Force {
			err = rec.CheckOrder()
		}
		if rec.From = o.sources.effective(rec.From); err == nil {
			err = previewCut(w, &rec, how)
		}
		if err == nil && !rec.Phase.IsCut() {
			err = previewTenants(ctx, w, a, &rec, how)
		}
		if err != nil {
			return nil, err
		}
		if rec.Phase != adopt.Done {
			done = false
			warnAboutNamespace(ctx, w, conn, &rec.Spec)
		}
	}
	if done {
		return describe(ctx, a, names...)
	}
	fmt.Fprintln(w, restartWarning)
	if ok, err := o.change.Agreed(cmd); err != nil {
		return nil, err
	} else if !ok {
		return describe(ctx, a, names...)
	}
	for _, name := range recopies {
		if err := a.Recopy(ctx, name); err != nil {
			return nil, err
		}
	}
	pause, err := a.Cut(ctx, names, how)
	if err != nil && ctx.Err() != nil { // the error says in which state the interruption has left both sides
		return nil, &cli.ExitError{Code: cli.ExitInterrupted, Err: errors.New(err.Error())}
	} else if err != nil {
		return nil, err
	}
	r, err := describe(context.WithoutCancel(ctx), a, names...)
	r.PauseSeconds = pause.Seconds()
	r.text = fmt.Sprintf("Cut in %v. Stop all clients of the source, and then start them with the new endpoints.", pause.Round(time.Millisecond))
	return r, err
}

// previewCut prints what a cut does to one adoption, or returns why it cannot succeed.
func previewCut(w io.Writer, rec *adopt.Record, how adopt.CutOptions) error {
	if how.Force && !rec.Phase.IsCut() {
		if err := rec.CheckForce(how.AllowPartial); err != nil {
			return err
		}
	}
	switch {
	case rec.Phase == adopt.Done:
		fmt.Fprintf(w, "The adoption %s is already cut.\n", rec.Name)
		return nil
	case rec.Phase.IsCut() || rec.From.Snapshot != "":
	case how.AllowPartial && rec.Partial():
		fmt.Fprintf(w, "The copy of %v lacks keys or mixes revisions. Make sure that the source stays down.\n", rec.From)
	case how.Force:
		fmt.Fprintf(w, "Writes to %v after revision %d (%s) will be lost. Make sure that it stays down.\n", rec.From, rec.Whole.Source, age(rec.CaughtUp))
	case how.StopSource:
		fmt.Fprintf(w, "%v will reject writes: in every prefix if it is an etcd, and to the adopted keys if it is a Pontoon.\n", rec.From)
		fmt.Fprintln(w, `Clients of an etcd will see the error "corrupt cluster", although its data is intact.`)
	case how.Quiet == 0:
		return cli.Usagef("the source must be stopped: pass --stop-source or --writers-stopped")
	}
	if rec.BaseAtCut() != rec.Base {
		fmt.Fprintln(w, adopt.JumpWarning(rec.BaseAtCut()))
	}
	fmt.Fprintf(w, "%q will be opened for writes.\n", rec.As)
	return nil
}
