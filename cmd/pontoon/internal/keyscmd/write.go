package keyscmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// exitConflicts is the exit code if keys were left alone because of their values or of concurrent writes.
const exitConflicts = 3

// writeHelp ends the help of load, rm and undo.
const writeHelp = `

The command shows a preview and asks for confirmation. It is not atomic, and leaves alone any key that is written after
it has started. If it is interrupted, it prints the command that resumes it. It exits with 3 if a conflict left keys alone.`

// write is what load, rm and undo share: they plan changes, preview them, apply them and report the result.
type write struct {
	cli.ChangeOptions
	scope
	view       cli.ViewOptions
	rate       int
	asOf       int64
	all, force bool
	// sourceRevision is the revision whose keys are written, or 0 if they are not from the cluster's history.
	sourceRevision int64
	showsUndo      bool

	cmd  *cobra.Command
	args []string
	base int64
}

// planner finds the changes of a command, as of its base revision.
type planner func(ctx context.Context, c *cli.Conn) (*bulk.Changes, error)

func (w *write) registerFlags(cmd *cobra.Command, forceUsage string) {
	w.cmd = cmd
	w.Needs = cli.NoRole
	w.RegisterWithOutput(cmd, &w.view)
	w.register(cmd)
	fs := cmd.Flags()
	fs.IntVar(&w.rate, "rate", 0, "change at most this many keys per second, to protect slow watchers (default: no limit)")
	fs.Int64Var(&w.asOf, "as-of", 0, "leave alone the keys that were written after this revision (default: the current one)")
	fs.BoolVar(&w.all, "all", false, `allow the prefix "", which selects all keys`)
	fs.BoolVar(&w.force, "force", false, forceUsage)
}

const forceAmbiguous = "proceed even if the prefix is ambiguous, as /t1 is for the tenants /t1/ and /t10/"

// parseFlags checks the command line.
func (w *write) parseFlags(args []string) error {
	w.args = args
	if err := cmp.Or(w.parse(args), w.view.CheckOutput(), checkRevisionFlag(w.cmd, "as-of", w.asOf)); err != nil {
		return err
	}
	switch {
	case w.rate < 0:
		return &cli.UsageError{Err: fmt.Errorf("invalid --rate %d: expected keys per second, or 0 for no limit", w.rate)}
	case len(w.prefix) == 0 && !w.all: // an unset shell variable must not select everything
		return &cli.UsageError{Err: errors.New("the prefix is empty: pass --all if you mean all keys")}
	}
	return nil
}

// execute runs the command.
func (w *write) execute(plan planner) error {
	stdout := w.cmd.OutOrStdout()
	if !w.view.IsTable() {
		w.cmd.SetOut(w.cmd.ErrOrStderr()) // standard output has only the result, without the preview and the prompt
	}
	return w.WithConn(w.cmd.Context(), func(ctx context.Context, c *cli.Conn) error {
		err := w.run(ctx, c, plan, stdout)
		return w.explainDenial(bulk.ExplainNoSpace(ctx, c, w.span(), err), "read and write")
	})
}

func (w *write) run(ctx context.Context, c *cli.Conn, plan planner, stdout io.Writer) error {
	kv, err := w.bindTenants(ctx, c)
	if err != nil {
		return err
	}
	if err := w.fixBase(ctx, c); err != nil {
		return err
	}
	kv.Base = w.base
	changes, err := plan(ctx, c)
	if err != nil {
		return err
	}
	defer changes.Close()
	tenants, err := w.checkTenants(changes, kv.Tenants)
	if err != nil {
		return err
	}
	w.preview(changes, tenants)
	if changes.Total() == 0 {
		return w.report(stdout, changes, bulk.Applied{}, nil)
	}
	if w.DryRun {
		if err := changes.Check(ctx, kv, bulk.FindFullQuotas(ctx, c, w.span())); err != nil {
			return w.explainBinding(err, kv)
		}
	}
	agreed, err := w.Agreed(w.cmd)
	if err != nil {
		return err
	}
	var applied bulk.Applied
	if agreed {
		applied, err = changes.ApplyWithProgress(ctx, kv, w.rate, w.cmd.ErrOrStderr())
	}
	return w.explainBinding(w.report(stdout, changes, applied, err), kv)
}

// bindTenants returns a client whose writes fail once a tenant of their keys is not the one that it is now.
func (w *write) bindTenants(ctx context.Context, c *cli.Conn) (*bulk.BoundKV, error) {
	if err := w.resolve(ctx, c, w.cmd.ErrOrStderr()); err != nil {
		return nil, err
	}
	kv := &bulk.BoundKV{KVClient: c.KV, Other: binding.Nobody}
	if w.tenant != nil {
		kv.Tenants = []*pontoonpb.AuthTenant{w.tenant}
		return kv, nil
	}
	tenants, err := lookup.All(ctx, c.GRPC)
	if status.Code(err) == codes.PermissionDenied {
		// The server binds a tenant's own users. Other users may reach into tenants, but cannot identify them. So
		// they must not write history there, which may be a predecessor's.
		if w.sourceRevision == 0 || w.force {
			kv.Other = binding.Anyone
		}
		return kv, nil
	}
	if err != nil {
		return nil, err
	}
	if err := lookup.CheckPrefix(tenants, string(w.prefix)); err != nil && !w.force {
		return nil, err
	}
	slices.SortFunc(tenants, func(a, b *pontoonpb.AuthTenant) int { return bytes.Compare(a.Prefix, b.Prefix) })
	kv.Tenants = tenants
	return kv, nil
}

func (w *write) fixBase(ctx context.Context, c *cli.Conn) error {
	current, err := bulk.CurrentRevision(ctx, c.KV, w.span())
	switch {
	case err != nil:
		return err
	case w.asOf > current: // it would not protect concurrent puts
		return futureError("as-of", w.asOf, current)
	case w.sourceRevision > current:
		return futureError("to", w.sourceRevision, current)
	}
	w.base = cmp.Or(w.asOf, current)
	return nil
}

// checkTenants returns the tenants whose keys change. It rejects one that is newer than the keys, or than the command
// that is being resumed.
func (w *write) checkTenants(changes *bulk.Changes, tenants []*pontoonpb.AuthTenant) ([]bulk.TenantChanges, error) {
	changed, _, err := changes.ByTenant(tenants)
	if err != nil {
		return nil, err
	}
	for i := range changed {
		t := changed[i].Tenant
		if w.asOf != 0 && w.asOf < t.Created {
			return nil, fmt.Errorf("tenant %s was created after --as-of %d, so these changes may be meant for a predecessor: "+
				"check pontoon tenant list, and run the command without --as-of if they are not", tenancy.Label(t), w.asOf)
		}
		changed[i].Predates = w.sourceRevision != 0 && w.sourceRevision < t.Start
		if changed[i].Predates && !w.force {
			return nil, fmt.Errorf("revision %d predates tenant %s, so its keys may be another tenant's: choose a revision "+
				"from %d on, or pass --force if it is the same customer", w.sourceRevision, tenancy.Label(t), t.Start)
		}
	}
	return changed, nil
}

// explainBinding adds the remedy if the server has refused a write because of its tenant.
func (w *write) explainBinding(err error, kv *bulk.BoundKV) error {
	if !errors.Is(err, binding.ErrChanged) {
		return err
	}
	text := "stopped because a tenant of these keys was created, deleted or replaced: check pontoon tenant list"
	needsForce := len(kv.Tenants) == 0 && w.sourceRevision != 0 && !w.force
	if needsForce {
		text = "stopped because some keys are a tenant's, and their history may be a predecessor's: run the command " +
			"with the root role or as that tenant, or pass --force"
	}
	return errors.New(text)
}

// compare finds the changes that make the keys equal to a source.
func (w *write) compare(
	ctx context.Context, c *cli.Conn, source bulk.Source, overwrite bool, extra bulk.ExtraKeys,
) (*bulk.Changes, error) {
	counter := bulk.NewCounter(w.cmd.ErrOrStderr(), "compared")
	defer counter.End()
	opt := bulk.Options{Span: w.span(), Base: w.base, Overwrite: overwrite, Extra: extra, Progress: counter.Tell}
	return bulk.Compare(ctx, c.KV, source, opt)
}
