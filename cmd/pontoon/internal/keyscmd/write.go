package keyscmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/backupcmd"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/keyfile"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// exitConflicts is the exit code if some keys are not as requested, because of their values or of other clients.
const exitConflicts = 3

// writeHelp ends the help of load, rm and undo.
const writeHelp = `

The command shows a preview and asks for confirmation. Before its first write, it prints how to undo and to resume it.
It is not atomic, and leaves alone any key that another client writes or deletes after it has started. It exits with 3
if such conflicts remain.`

// write is what load, rm, undo and the restore of a prefix share: they plan changes, preview them, apply them and report
// the result.
type write struct {
	*bulk.Flags
	scope
	all     bool
	options bulk.Options      // as far as the command line decides them
	from    *backupcmd.Origin // its zero value for load and rm
	removes bool

	cmd    *cobra.Command
	stdout io.Writer
	// sourceRevision is the revision whose keys are written, or 0 if they are not from the cluster's history.
	sourceRevision int64
	base           int64
	beforeWrites   int64 // the revision just before this run's first write
	announced      int64 // the revision of the undo command that was printed then
	reportedGap    int64 // see warnOfGap
}

// planner finds the changes of a command, as of its base revision.
type planner func(ctx context.Context, c *cli.Conn) (*bulk.Changes, error)

func (w *write) registerFlags(cmd *cobra.Command, forceWhen string) {
	w.cmd, w.Flags, w.from = cmd, &bulk.Flags{}, &backupcmd.Origin{}
	w.Register(cmd, forceWhen)
	w.register(cmd)
	cmd.Flags().BoolVar(&w.all, "all", false, `allow the prefix "", which selects all keys`)
}

const forceAmbiguous = "the prefix is ambiguous, or the history since --as-of is compacted"

// parseFlags checks the command line.
func (w *write) parseFlags(args []string) error {
	if err := cmp.Or(w.parse(args), w.Check(w.cmd)); err != nil {
		return err
	}
	if len(w.prefix) == 0 && !w.all { // an unset shell variable must not select everything
		return cli.Usagef("the prefix is empty: pass --all if you mean all keys")
	}
	return nil
}

// execute runs the command.
func (w *write) execute(plan planner) (err error) {
	if w.stdout, err = w.ResultWriter(w.cmd); err != nil {
		return err
	}
	if err := w.checkConflictsFile(); err != nil {
		return err
	}
	return w.WithConn(w.cmd.Context(), func(ctx context.Context, c *cli.Conn) error {
		err := w.run(ctx, c, plan)
		return w.explainDenial(bulk.ExplainNoSpace(ctx, c, w.span(), err), "read and write")
	})
}

func (w *write) run(ctx context.Context, c *cli.Conn, plan planner) (err error) {
	if w.from.Location == "" {
		if err := resolveTime(ctx, c, w.from, w.cmd.OutOrStdout()); err != nil {
			return err
		}
		w.sourceRevision = w.from.Revision
	}
	kv, err := w.bindTenants(ctx, c)
	if err != nil {
		return err
	}
	defer func() { err = w.explainBinding(err, kv) }()
	if err := w.fixBase(ctx, c); err != nil {
		return err
	}
	kv.Base = w.base
	changes, err := plan(ctx, c)
	if err != nil {
		return err
	}
	defer changes.Close()
	var tenants []bulk.TenantChanges
	if w.from.Location != "" {
		tenants, kv, err = w.from.CheckChanges(ctx, c, changes)
	} else {
		tenants, _, err = changes.ByTenant(kv.Tenants)
	}
	if err := cmp.Or(err, w.checkTenants(tenants)); err != nil {
		return err
	}
	return w.apply(ctx, c, kv, changes, tenants)
}

// apply checks and previews the changes, makes them if the user agrees, and reports the result.
func (w *write) apply(ctx context.Context, c *cli.Conn, kv pb.KVClient, changes *bulk.Changes, tenants []bulk.TenantChanges) error {
	if changes.Total() == 0 {
		w.preview(changes, tenants)
		return w.report(ctx, c, changes, bulk.Applied{}, w.saveConflicts(ctx, c, changes))
	}
	rejected, err := changes.Check(ctx, kv, bulk.FindFullQuotas(ctx, c, w.span()))
	if err != nil {
		return err
	}
	w.preview(changes, tenants)
	if rejected != nil && !w.DryRun {
		fmt.Fprintf(w.cmd.ErrOrStderr(), "warning: at least one key will be left out: %v\n", rejected)
	}
	switch agreed, err := w.Agreed(w.cmd); {
	case err != nil:
		return err
	case !agreed:
		return w.report(ctx, c, changes, bulk.Applied{}, rejected)
	}
	ranges := changes.FindRanges(ctx, c)
	if err := w.announce(ctx, c, changes); err != nil {
		return err
	}
	applied, err := changes.ApplyWithProgress(ctx, kv, ranges, w.Rate, w.cmd.ErrOrStderr())
	if reachedEnd := applied.Settled() == changes.Total(); reachedEnd {
		err = cmp.Or(err, w.saveConflicts(ctx, c, changes))
	}
	return w.report(ctx, c, changes, applied, err)
}

// checkConflictsFile finds out before the first write whether --conflicts can be written.
func (w *write) checkConflictsFile() error {
	if w.ConflictsFile == "" {
		return nil
	}
	if info, err := os.Lstat(w.ConflictsFile); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("invalid --conflicts: %s is not a regular file", w.ConflictsFile)
	}
	file, err := newDraft(w.ConflictsFile, "conflicts")
	if err == nil {
		file.discard()
	}
	return err
}

// saveConflicts writes the file of --conflicts.
func (w *write) saveConflicts(ctx context.Context, c *cli.Conn, changes *bulk.Changes) error {
	if w.ConflictsFile == "" || w.DryRun {
		return nil
	}
	file, err := newDraft(w.ConflictsFile, "conflicts")
	if err != nil {
		return err
	}
	defer file.discard()
	lines := keyfile.NewWriter(file)
	err = changes.Conflicts.Read(ctx, c.KV, func(kv *mvccpb.KeyValue) error {
		kv.Key = w.visible(kv.Key)
		return lines.Write(kv)
	})
	if err != nil {
		return err
	}
	return file.publish()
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
		if w.sourceRevision == 0 || w.Force {
			kv.Other = binding.Anyone
		}
		return kv, nil
	}
	if err != nil {
		return nil, err
	}
	if err := lookup.CheckPrefix(tenants, string(w.prefix)); err != nil && !w.Force {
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
	case w.AsOf > current: // it would not protect concurrent puts
		return futureError("as-of", w.AsOf, current)
	case w.sourceRevision > current:
		return futureError("to", w.sourceRevision, current)
	}
	w.base = cmp.Or(w.AsOf, current)
	return nil
}

// checkTenants rejects a tenant that is newer than the keys from the history, or than the command that is being resumed.
func (w *write) checkTenants(changed []bulk.TenantChanges) error {
	for i := range changed {
		t := changed[i].Tenant
		if w.AsOf != 0 && w.AsOf < t.Created {
			return fmt.Errorf("tenant %s was created after --as-of %d, so these changes may be meant for a predecessor: "+
				"check pontoon tenant list, and run the command without --as-of if they are not", tenancy.Label(t), w.AsOf)
		}
		if w.sourceRevision == 0 || w.sourceRevision >= t.Start {
			continue
		}
		changed[i].Predates = true
		if !w.Force {
			return predatesError(w.sourceRevision, t)
		}
	}
	return nil
}

func predatesError(revision int64, t *pontoonpb.AuthTenant) error {
	return fmt.Errorf("revision %d predates tenant %s, so its keys may be another tenant's: choose a revision "+
		"from %d on, or pass --force if it is the same customer", revision, tenancy.Label(t), t.Start)
}

// explainBinding adds the remedy if the server has refused a write because of its tenant.
func (w *write) explainBinding(err error, kv *bulk.BoundKV) error {
	if !errors.Is(err, binding.ErrChanged) {
		return err
	}
	switch {
	case w.from.Location != "":
		return errors.New("a tenant of these keys was created, deleted or replaced since the preview or the last backup: " +
			"check pontoon tenant list, and run the command again with the root role or after a new backup")
	case len(kv.Tenants) == 0 && w.sourceRevision != 0 && !w.Force:
		return errors.New("stopped because some keys are a tenant's, and their history may be a predecessor's: run the " +
			"command with the root role or as that tenant, or pass --force")
	}
	return errors.New("stopped because a tenant of these keys was created, deleted or replaced: check pontoon tenant list")
}

// compare finds the changes that make the keys equal to a source.
func (w *write) compare(ctx context.Context, c *cli.Conn, source bulk.Source) (*bulk.Changes, error) {
	counter := bulk.NewCounter(w.cmd.ErrOrStderr(), "compared")
	defer counter.End()
	return bulk.Compare(ctx, bulk.Client{KV: c.KV, Watch: pb.NewWatchClient(c.GRPC)}, source, w.completeOptions(counter))
}

func (w *write) completeOptions(counter *bulk.Counter) bulk.Options {
	opt := w.options
	opt.Span, opt.Prefix = w.span(), w.full(w.prefix)
	opt.Base, opt.Force = w.base, w.Force
	opt.Progress = counter.Tell
	return opt
}
