package backupcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// restoreOptions are the flags of backup restore.
type restoreOptions struct {
	cli.ChangeOptions
	scope     backup.Scope
	output    string
	at        string
	revision  int64
	identity  string
	deletions bool
	tenant    string
	force     bool
	usersFrom archive.UsersFrom

	withoutSettings bool
}

func newBackupRestoreCommand() *cobra.Command {
	o := &restoreOptions{}
	cmd := &cobra.Command{
		Use:   "restore LOCATION (--prefix PREFIX | --tenant NAME | --out FILE)",
		Short: "Restore keys to a point in time, or export a backup as a snapshot file",
		Long: `With only --prefix or --tenant, restore those keys in the running cluster. The command shows the changes and
asks for confirmation. It skips keys that have a lease or that are modified during the restore. Keys that did not
exist at the restore point are deleted only with --delete.

With --out, write the entire store to a snapshot file, from which pontoon import or etcdutl can create a new
cluster. Pass --bump-revision 1000000000000 --mark-compacted to pontoon import, so that clients that have seen later
revisions resynchronize. For etcdutl, pontoon snapshot status prints the bump.
Add --tenant, --prefix or --namespace to write only those keys and their leases, without
users or roles.`,
		Example: `  pontoon backup restore /mnt/backups --prefix /app/ --at 21:30 --dry-run
  pontoon backup restore /mnt/backups --at "2026-12-18 21:30" --out all.db
  pontoon backup restore /mnt/backups --tenant blue --out blue.db`,
		Args: cli.OneArg(archiveArg),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.parseTarget(cmd); err != nil {
				return err
			}
			if err := o.checkPointInTime(cmd); err != nil {
				return err
			}
			a, err := OpenArchive(args[0], o.identity)
			if err != nil {
				return err
			}
			if o.output != "" {
				return o.writeFile(cmd, a)
			}
			return o.WithConn(cmd.Context(), func(ctx context.Context, c *cli.Conn) error {
				err := o.putBack(ctx, cmd, a, c)
				if errors.Is(err, binding.ErrChanged) {
					return errTenantsChanged
				}
				return err
			})
		},
	}
	o.Register(cmd, false)
	o.Needs = cli.NoRole
	fs := cmd.Flags()
	fs.StringVar(&o.scope.Prefix, "prefix", "", "restore only the keys with this prefix (empty: all keys, in the running cluster)")
	fs.StringVar(&o.tenant, "tenant", "", "restore only this tenant; with --out, its keys are written as it sees them")
	fs.BoolVar(&o.force, "force", false, "proceed even if the keys predate their tenant, or the prefix to restore in place is ambiguous")
	fs.String("namespace", "", "with --out: like --prefix, but remove the prefix from the keys")
	fs.StringVar(&o.output, "out", "", "write a snapshot file to this path instead of restoring to the cluster")
	fs.StringVar(&o.at, "at", "",
		"point in time to restore: 21:30, \"2026-12-18 21:30\", or 5m for five minutes ago (default: the latest backup)")
	fs.Int64Var(&o.revision, "revision", 0, "revision to restore, instead of a point in time")
	fs.StringVar(&o.identity, "identity", "", "path to the age identity file that decrypts the backups")
	fs.BoolVar(&o.deletions, "delete", false, "delete keys that did not exist at the restore point")
	fs.Var(&o.usersFrom, "users-from", "with --out: "+UsersFromHelp)
	fs.BoolVar(&o.withoutSettings, "without-settings", false, "with --out: leave out quotas and placement rules")
	cli.AliasFlag(cmd, "output", "out")
	return cmd
}

// parseTarget checks the flags that say which keys are restored, and where.
func (o *restoreOptions) parseTarget(cmd *cobra.Command) (err error) {
	someKeys := slices.ContainsFunc([]string{"prefix", "namespace", "tenant"}, cmd.Flags().Changed)
	switch {
	case o.usersFrom != "" && someKeys:
		return &cli.UsageError{Err: errors.New("--users-from applies only to a file of the whole cluster: remove it")}
	case o.withoutSettings && someKeys:
		return &cli.UsageError{Err: errors.New("--without-settings applies only to a file of the whole cluster: remove it")}
	case o.output != "" && o.deletions:
		return &cli.UsageError{Err: errors.New("--delete applies only to --prefix without --out: remove it")}
	case o.output != "" && o.force && !cmd.Flags().Changed("prefix") && !cmd.Flags().Changed("namespace"):
		return &cli.UsageError{Err: errors.New("--force does not apply to --out without --prefix or --namespace: remove it")}
	case o.output != "":
		o.scope, err = parseScope(cmd)
		return err
	case cmd.Flags().Changed("out"): // an unset shell variable must not turn an export into a restore
		return &cli.UsageError{Err: errors.New(`invalid --out "": expected the snapshot file to write`)}
	case cmd.Flags().Changed("tenant"):
		_, err = parseScope(cmd)
		return err
	case cmd.Flags().Changed("namespace"):
		return &cli.UsageError{Err: errors.New("--namespace requires --out: to restore a tenant in place, use --tenant")}
	case !cmd.Flags().Changed("prefix"):
		return &cli.UsageError{Err: errors.New("specify either --prefix or --tenant (restore to the running cluster) or " +
			"--out (write a snapshot file)")}
	}
	o.scope.Prefix = cli.ParseKeyOrLiteral(cmd.ErrOrStderr(), o.scope.Prefix)
	return nil
}

// checkPointInTime rejects values that would silently select the last backup, such as an unset shell variable.
func (o *restoreOptions) checkPointInTime(cmd *cobra.Command) error {
	switch {
	case o.at != "" && o.revision != 0:
		return &cli.UsageError{Err: errors.New("--at and --revision are mutually exclusive")}
	case o.revision < 0:
		return &cli.UsageError{Err: fmt.Errorf("invalid --revision %d: expected a positive number", o.revision)}
	case cmd.Flags().Changed("at"):
		if _, err := cli.ParseMoment(o.at, time.Now()); err != nil {
			return &cli.UsageError{Err: fmt.Errorf("--at: %w", err)}
		}
	}
	return nil
}

// point finds the point in time to restore, and prints it.
func (o *restoreOptions) point(cmd *cobra.Command, a *archive.Archive, span ids.Span) (*archive.Point, error) {
	p, text, err := FindPoint(cmd.Context(), a, span, o.at, o.revision)
	if err == nil {
		fmt.Fprintln(cmd.OutOrStdout(), text)
	}
	return p, err
}

// putBack restores keys into the running cluster.
func (o *restoreOptions) putBack(
	ctx context.Context, cmd *cobra.Command, a *archive.Archive, c *cli.Conn,
) error {
	if o.tenant != "" {
		s, err := lookup.One(ctx, c.GRPC, o.tenant)
		if err != nil {
			return err
		}
		o.scope.Prefix = string(s.Tenant.Prefix)
	} else {
		c.WarnOfTenantName(ctx, cmd.ErrOrStderr(), o.scope.Prefix, "--tenant")
	}
	keys := bulk.Prefix([]byte(o.scope.Prefix))
	base, err := bulk.CurrentRevision(ctx, c.KV, keys) // first, because reading the backups may be slow
	if err != nil {
		return err
	}
	span := o.scope.Span()
	p, err := o.point(cmd, a, span)
	if err != nil {
		return err
	}
	if o.deletions && p.Gaps.Overlaps(span) {
		return errors.New("--delete would delete keys that this incomplete backup lacks: remove the flag, or choose a " +
			"prefix that excludes them")
	}
	changes, err := o.compare(ctx, cmd, c.KV, keys, base, backupSource(ctx, a, p, span))
	if err != nil {
		return err
	}
	defer changes.Close()
	if err := checkRestoredAdoptions(ctx, c, a, p, o.scope.Prefix, changes); err != nil {
		return err
	}
	tenants, kv, err := o.checkTenants(ctx, c, a, p, changes)
	if err != nil {
		return err
	}
	out := cmd.OutOrStdout()
	printChanges(out, changes)
	fmt.Fprint(out, bulk.TenantsText(tenants))
	if changes.Total() == 0 {
		printSkipped(out, changes.Newer)
		return nil
	}
	if o.DryRun {
		if err := changes.Check(ctx, kv, bulk.FindFullQuotas(ctx, c, keys)); err != nil {
			return bulk.ExplainNoSpace(ctx, c, keys, err)
		}
	}
	if ok, err := o.Agreed(cmd); !ok {
		return err
	}
	applied, err := changes.ApplyWithProgress(ctx, kv, 0, cmd.ErrOrStderr())
	fmt.Fprintf(out, "%s restored.\n", humanize.Count(int(applied.Done()), "key"))
	printSkipped(out, changes.Newer+applied.Changed)
	return bulk.ExplainNoSpace(ctx, c, keys, err)
}

// backupSource returns the keys of a span at a point.
func backupSource(ctx context.Context, a *archive.Archive, p *archive.Point, span ids.Span) bulk.Source {
	return func(fn func(bulk.Entry) error) error {
		var failed error
		err := a.History(ctx, p, span, p.Revision, func(ev *kvevent.Event) bool {
			if ev.Tombstone { // it was deleted at this very revision
				return true
			}
			failed = fn(bulk.Entry{Key: ids.EtcdKey(ev.Key), Value: ev.Value, Leased: ev.Lease != 0})
			return failed == nil
		})
		return cmp.Or(err, failed)
	}
}

// compare finds the changes that restore a span.
func (o *restoreOptions) compare(
	ctx context.Context, cmd *cobra.Command, kv pb.KVClient, span bulk.Span, base int64, source bulk.Source,
) (*bulk.Changes, error) {
	counter := bulk.NewCounter(cmd.ErrOrStderr(), "compared")
	defer counter.End()
	opt := bulk.Options{Span: span, Base: base, Overwrite: true, Extra: bulk.CountExtra, Progress: counter.Tell}
	if o.deletions {
		opt.Extra = bulk.DeleteExtra
	}
	return bulk.Compare(ctx, kv, source, opt)
}

func printChanges(out io.Writer, c *bulk.Changes) {
	text := fmt.Sprintf("%s to create, %d to restore, %d to delete",
		humanize.Count(int(c.Create), "key"), c.Replace, c.Delete+c.Extra)
	if c.Extra > 0 {
		text += " (only with --delete)"
	}
	text += fmt.Sprintf(", %d unchanged", c.Same)
	if c.Skipped > 0 {
		text += fmt.Sprintf(", %d skipped (leased)", c.Skipped)
	}
	fmt.Fprintln(out, text)
	for _, example := range c.First {
		fmt.Fprintf(out, "  %s %s\n", example.Verb, bulk.ShortKey(example.Key))
	}
	if more := c.Total() - int64(len(c.First)); more > 0 {
		fmt.Fprintf(out, "  and %d more\n", more)
	}
}

func printSkipped(out io.Writer, conflicts int64) {
	if conflicts > 0 {
		fmt.Fprintf(out, "%s skipped because of concurrent changes: run the command again to review them.\n",
			humanize.Count(int(conflicts), "key"))
	}
}

// past opens a backup service that reads an archive at a point in time. Its temporary files go to a new directory in
// dir.
func past(from archive.Past, settings map[string][]byte, dir string) (*backup.Service, func(), error) {
	dir, err := os.MkdirTemp(dir, ".pontoon-restore-*")
	if err != nil {
		return nil, nil, err
	}
	s, err := backup.New(backup.Config{
		FS: vfs.Default, Dir: filepath.Join(dir, "sorted"), Cluster: from, Leases: from.Leases,
		Members: func(context.Context) ([]etcdfile.Record, error) { return nil, nil }, Auth: from.Auth,
		Settings: func(context.Context) (map[string][]byte, error) { return settings, nil },
	})
	remove := func() {
		if s != nil {
			_ = s.Close()
		}
		_ = os.RemoveAll(dir)
	}
	if err != nil {
		remove()
	}
	return s, remove, err
}

// fileSettings returns the settings for a file of the whole cluster.
func (o *restoreOptions) fileSettings(ctx context.Context, a *archive.Archive, p *archive.Point) (map[string][]byte, error) {
	if o.withoutSettings {
		return nil, nil
	}
	all, _, err := SettingsAt(ctx, a, p, o.usersFrom)
	if err != nil {
		return nil, fmt.Errorf("failed to read quotas and placement rules: %w (use --without-settings to skip them)", err)
	}
	return setting.Portable(all), nil
}

// writeFile writes a snapshot file.
func (o *restoreOptions) writeFile(cmd *cobra.Command, a *archive.Archive) (err error) {
	if _, err := os.Stat(o.output); err == nil {
		return fmt.Errorf("%s already exists: choose another path", o.output)
	}
	if dir, err := os.Stat(filepath.Dir(o.output)); err != nil || !dir.IsDir() {
		return fmt.Errorf("%s is not a directory: create it, or choose another path", filepath.Dir(o.output))
	}
	p, err := o.exportPoint(cmd, a)
	if err != nil {
		return err
	}
	if err := checkExportedAdoptions(cmd.Context(), a, p, o.scope.Prefix); err != nil {
		return err
	}
	from := archive.Past{Archive: a, Point: p, Export: o.scope.Prefix != "", UsersFrom: o.usersFrom}
	var settings map[string][]byte
	if !from.Export {
		if _, err := from.Auth(cmd.Context()); err != nil { // so that a dry run fails too
			return ExplainUsers(err, "--users-from")
		}
		if settings, err = o.fileSettings(cmd.Context(), a, p); err != nil {
			return err
		}
	}
	s, remove, err := past(from, settings, filepath.Dir(o.output)) // so a dry run also fails if it cannot write there
	if err != nil {
		return err
	}
	defer remove()
	if o.DryRun {
		fmt.Fprintf(cmd.OutOrStdout(), "Dry run: %s would be read; nothing was written.\n",
			humanize.Bytes(uint64(p.Bytes)))
		return nil
	}
	bar := cli.Progress{Out: cmd.ErrOrStderr(), Redraws: term.IsTerminal(cmd.ErrOrStderr())}
	opt := backup.Options{Scope: o.scope, Progress: func(read int64) {
		bar.Tell(cli.Stage{Text: "read " + humanize.Bytes(uint64(read))})
	}}
	var size int64
	var contents *pontoonpb.SnapshotContents
	err = s.Snapshot(cmd.Context(), opt, func(snap *backup.Snapshot) error {
		size, contents = snap.Size, snap.Contents
		return writeSnapshot(o.output, snap)
	})
	bar.End()
	if status.Code(err) == codes.InvalidArgument {
		return errors.New(cli.Plain(err))
	} else if err != nil {
		return err
	}
	fmt.Fprintf(cmd.OutOrStdout(), "%s: revision %d, %s\n", o.output, p.Revision, humanize.Bytes(uint64(size)))
	printContents(cmd, o.scope, contents)
	if !from.Export {
		fmt.Fprintf(cmd.OutOrStdout(), "A snapshot file does not contain %s.\n", SettingsNotInFiles)
	}
	return nil
}
