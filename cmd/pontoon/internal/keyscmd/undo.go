package keyscmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

type undoOptions struct {
	write
	overwrite, deletions bool
}

func newUndoCommand() *cobra.Command {
	o := &undoOptions{}
	cmd := &cobra.Command{
		Use:   "undo PREFIX --to REVISION",
		Short: "Restore the keys of a prefix from the cluster's history",
		Long: `Write the keys that a prefix had at a revision, as new revisions. By default, only missing keys are created. Keys
with a lease are skipped. If the revision has been compacted, use pontoon backup restore.

pontoon keys rm prints the revision. For another mistake, subtract one from its revision, which
etcdctl watch KEY --rev OLDER -w json shows for a damaged key.` + writeHelp,
		Example: `  pontoon keys undo /app/ --to 95322 --dry-run
  pontoon keys undo /app/ --to 95322 --overwrite --delete`,
		Args: cli.OneArg("a key prefix"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !cmd.Flags().Changed("to") {
				return &cli.UsageError{Err: errors.New("--to is required: specify the last revision before the mistake")}
			}
			if err := cmp.Or(checkRevisionFlag(cmd, "to", o.sourceRevision), o.parseFlags(args)); err != nil {
				return err
			}
			return o.execute(o.plan)
		},
	}
	o.registerFlags(cmd, "proceed even if the keys predate their tenant, or the prefix is ambiguous")
	fs := cmd.Flags()
	fs.Int64Var(&o.sourceRevision, "to", 0, "revision to restore")
	fs.BoolVar(&o.overwrite, "overwrite", false, overwriteUsage)
	fs.BoolVar(&o.deletions, "delete", false, "also delete the keys that did not exist at that revision")
	return cmd
}

func (o *undoOptions) plan(ctx context.Context, c *cli.Conn) (*bulk.Changes, error) {
	history := func(fn func(bulk.Entry) error) error {
		return bulk.Scan{Span: o.span(), Revision: o.sourceRevision}.Each(ctx, c.KV, func(kv *mvccpb.KeyValue) error {
			return fn(bulk.Entry{Key: kv.Key, Value: kv.Value, Leased: kv.Lease != 0})
		})
	}
	extra := bulk.CountExtra
	if o.deletions {
		extra = bulk.DeleteExtra
	}
	changes, err := o.compare(ctx, c, history, o.overwrite, extra)
	if isCompacted(err) {
		return nil, fmt.Errorf("%s: get older keys from a backup, with pontoon backup restore",
			o.compactedText(ctx, c, o.sourceRevision))
	}
	return changes, err
}
