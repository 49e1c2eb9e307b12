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

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Restore is a restore of keys into the running cluster.
type Restore struct {
	bulk.Flags
	From                 Origin
	Prefix               []byte // empty if From has a tenant
	Deletions, Unordered bool
}

// Restorer performs a Restore. Package keyscmd has it, because keys undo does the same.
type Restorer func(*cobra.Command, *Restore) error

// restoreOptions are the flags of backup restore.
type restoreOptions struct {
	Restore
	output    string
	usersFrom archive.UsersFrom

	withoutSettings bool
}

func newBackupRestoreCommand(inPlace Restorer) *cobra.Command {
	o := &restoreOptions{}
	cmd := &cobra.Command{
		Use:   "restore LOCATION (--prefix PREFIX | --tenant NAME | --out FILE)",
		Short: "Restore keys to a point in time, or export a backup as a snapshot file",
		Long: `With only --prefix or --tenant, restore those keys in the running cluster, as pontoon keys undo --overwrite
does. It replaces newer values, but deletes newer keys only with --delete. The command shows the changes and asks for
confirmation. It skips keys that had a lease, and exits with 3 if it leaves others alone because clients have changed
them during the restore.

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
			if err := cmp.Or(o.Check(cmd), o.parseTarget(cmd), o.From.Check(cmd)); err != nil {
				return err
			}
			o.From.Location, o.From.Force = args[0], o.Force
			if err := o.From.Open(); err != nil {
				return err
			}
			if o.output != "" {
				return o.writeFile(cmd, o.From.archive)
			}
			return inPlace(cmd, &o.Restore)
		},
	}
	o.Register(cmd, "the keys predate their tenant, the prefix is ambiguous, or the history since --as-of is compacted")
	o.From.Register(cmd, "revision", "the latest backup")
	fs := cmd.Flags()
	fs.String("prefix", "", "restore only the keys with this prefix (empty: all keys, in the running cluster)")
	fs.StringVar(&o.From.Tenant, "tenant", "", "restore only this tenant; with --out, its keys are written as it sees them")
	fs.String("namespace", "", "with --out: like --prefix, but remove the prefix from the keys")
	fs.StringVar(&o.output, "out", "", "write a snapshot file to this path instead of restoring to the cluster")
	fs.BoolVar(&o.Deletions, "delete", false, "delete keys that did not exist at the restore point")
	fs.BoolVar(&o.Unordered, "unordered", false, bulk.UnorderedUsage)
	fs.Var(&o.usersFrom, "users-from", "with --out: "+UsersFromHelp)
	fs.BoolVar(&o.withoutSettings, "without-settings", false, "with --out: leave out quotas and placement rules")
	cli.AliasFlag(cmd, "output", "out")
	return cmd
}

// parseTarget checks the flags that say which keys are restored, and where.
func (o *restoreOptions) parseTarget(cmd *cobra.Command) (err error) {
	someKeys := slices.ContainsFunc([]string{"prefix", "namespace", "tenant"}, cmd.Flags().Changed)
	inPlaceFlags := []string{"unordered", "rate", "as-of", "conflicts"}
	inPlaceFlag := slices.IndexFunc(inPlaceFlags, cmd.Flags().Changed)
	switch {
	case o.usersFrom != "" && someKeys:
		return cli.Usagef("--users-from applies only to a file of the whole cluster: remove it")
	case o.withoutSettings && someKeys:
		return cli.Usagef("--without-settings applies only to a file of the whole cluster: remove it")
	case o.output != "" && inPlaceFlag >= 0:
		return cli.Usagef("--%s does not apply to --out: remove it", inPlaceFlags[inPlaceFlag])
	case o.output != "" && o.Deletions:
		return cli.Usagef("--delete applies only to --prefix without --out: remove it")
	case o.output != "" && o.Force && !cmd.Flags().Changed("prefix") && !cmd.Flags().Changed("namespace"):
		return cli.Usagef("--force does not apply to --out without --prefix or --namespace: remove it")
	case o.output != "":
		o.From.scope, err = parseScope(cmd)
		return err
	case cmd.Flags().Changed("out"): // an unset shell variable must not turn an export into a restore
		return cli.Usagef(`invalid --out "": expected the snapshot file to write`)
	case cmd.Flags().Changed("tenant"):
		_, err = parseScope(cmd)
		return err
	case cmd.Flags().Changed("namespace"):
		return cli.Usagef("--namespace requires --out: to restore a tenant in place, use --tenant")
	case !cmd.Flags().Changed("prefix"):
		return cli.Usagef("specify either --prefix or --tenant (restore to the running cluster) or " +
			"--out (write a snapshot file)")
	}
	o.Prefix = []byte(cli.ParseKeyOrLiteral(cmd.ErrOrStderr(), cmd.Flags().Lookup("prefix").Value.String()))
	return nil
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
	stdout := cmd.OutOrStdout()
	if !o.IsTable() {
		cmd.SetOut(cmd.ErrOrStderr()) // standard output has only the result
	}
	p, err := o.From.exportPoint(cmd, a)
	if err != nil {
		return err
	}
	from := archive.Past{Archive: a, Point: p, Export: o.From.scope.Prefix != "", UsersFrom: o.usersFrom}
	var settings map[string][]byte
	if from.Export {
		if err := checkExportedAdoptions(cmd.Context(), a, p, o.From.scope.Prefix); err != nil {
			return err
		}
	} else {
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
	result := &exportResult{DryRun: o.DryRun, File: o.output, Revision: int64(p.Revision), readBytes: int64(p.Bytes)}
	if o.DryRun {
		return o.Write(stdout, cmd.ErrOrStderr(), result)
	}
	bar := cli.NewProgress(cmd.ErrOrStderr())
	opt := backup.Options{Scope: o.From.scope, Progress: func(read int64) {
		bar.Tell(cli.Stage{Text: "read " + humanize.Bytes(uint64(read))})
	}}
	var contents *pontoonpb.SnapshotContents
	err = s.Snapshot(cmd.Context(), opt, func(snap *backup.Snapshot) error {
		result.Bytes, contents = snap.Size, snap.Contents
		return writeSnapshot(o.output, snap)
	})
	bar.End()
	if status.Code(err) == codes.InvalidArgument {
		return errors.New(cli.Plain(err))
	} else if err != nil {
		return err
	}
	if err := o.Write(stdout, cmd.ErrOrStderr(), result); err != nil {
		return err
	}
	printContents(cmd, o.From.scope, contents)
	if !from.Export {
		fmt.Fprintf(cmd.OutOrStdout(), "A snapshot file does not contain %s.\n", SettingsNotInFiles)
	}
	return nil
}

// exportResult is the answer of backup restore --out.
type exportResult struct {
	DryRun   bool   `json:"dryRun"`
	File     string `json:"file"`
	Revision int64  `json:"revision"`
	Bytes    int64  `json:"bytes"`

	readBytes int64
}

// Print implements cli.Answer.
func (r *exportResult) Print(w io.Writer, _ bool) error {
	if r.DryRun {
		fmt.Fprintf(w, "Dry run: %s would be read; nothing was written.\n", humanize.Bytes(uint64(r.readBytes)))
		return nil
	}
	fmt.Fprintf(w, "%s: revision %d, %s\n", r.File, r.Revision, humanize.Bytes(uint64(r.Bytes)))
	return nil
}
