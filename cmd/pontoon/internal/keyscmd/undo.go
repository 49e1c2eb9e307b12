package keyscmd

import (
	"cmp"
	"context"
	"fmt"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/backupcmd"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/spf13/cobra"
)

type undoOptions struct {
	write
	deletions, unordered bool
}

func newUndoCommand() *cobra.Command {
	o := &undoOptions{}
	cmd := &cobra.Command{
		Use:   "undo PREFIX (--at TIME | --to REVISION | --from LOCATION)",
		Short: "Restore the keys of a prefix from the cluster's history, or from a backup",
		Long: `Write the keys that a prefix had at a point in time, as new revisions and in their former order. By default, only
missing keys are created. Keys that had a lease are skipped. If the history has been compacted, name a backup
location with --from. pontoon keys dump takes the same flags, to look at those keys first.
To keep the history while you investigate, raise pontoon cluster retention.

--at never chooses a revision after the time, and prints which one it has chosen.` + writeHelp,
		Example: `  pontoon keys undo /app/ --at 5m --dry-run
  pontoon keys undo /app/ --at 10:42 --from s3://backups
  pontoon keys undo /app/ --to 95322 --overwrite --delete`,
		Args: cli.OneArg("a key prefix"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if changed := cmd.Flags().Changed; !changed("at") && !changed("to") && !changed("from") {
				return cli.Usagef("specify a time before the mistake with --at, or a revision with --to")
			}
			if err := cmp.Or(o.parseFlags(args), openPast(cmd, o.from)); err != nil {
				return err
			}
			return o.undo()
		},
	}
	o.registerFlags(cmd, "the keys predate their tenant or are being adopted, "+forceAmbiguous)
	registerPast(cmd, o.from, "to", "with --from, the latest backup")
	fs := cmd.Flags()
	fs.BoolVar(&o.options.Overwrite, "overwrite", false, overwriteUsage)
	fs.BoolVar(&o.deletions, "delete", false, "also delete the keys that did not exist then")
	fs.BoolVar(&o.unordered, "unordered", false, bulk.UnorderedUsage)
	return cmd
}

// Restore is the backupcmd.Restorer. A restore in place is an undo from a backup that also replaces values.
func Restore(cmd *cobra.Command, r *backupcmd.Restore) error {
	o := &undoOptions{deletions: r.Deletions, unordered: r.Unordered}
	o.Flags, o.from, o.cmd = &r.Flags, &r.From, cmd
	o.prefix, o.tenantFlag.Name = r.Prefix, r.From.Tenant
	o.options.Overwrite = true
	return o.undo()
}

func (o *undoOptions) undo() error {
	o.from.Tenant, o.from.Force = o.tenantFlag.Name, o.Force
	o.options.Ordered = !o.unordered
	o.options.Extra = bulk.CountExtra
	if o.deletions {
		o.options.Extra = bulk.DeleteExtra
	}
	if o.from.Location != "" {
		return o.execute(o.planFromBackup)
	}
	return o.execute(o.planFromHistory)
}

func (o *undoOptions) planFromBackup(ctx context.Context, c *cli.Conn) (*bulk.Changes, error) {
	if err := o.from.PrepareRestore(o.cmd, o.full(o.prefix), o.deletions); err != nil {
		return nil, err
	}
	return o.compare(ctx, c, o.from.Keys(ctx, o.span()))
}

func (o *undoOptions) planFromHistory(ctx context.Context, c *cli.Conn) (*bulk.Changes, error) {
	changes, err := o.compare(ctx, c, history(ctx, c, bulk.Scan{Span: o.span(), Revision: o.sourceRevision}, o.Force))
	if isCompacted(err) {
		return nil, fmt.Errorf("%s: get older keys from a backup, with --from LOCATION or pontoon backup restore",
			o.compactedText(ctx, c, o.sourceRevision))
	}
	return changes, err
}
