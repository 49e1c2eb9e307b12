package backupcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Origin is a point in time, and the backups that have its keys. backup restore shares it with keys dump and keys undo.
type Origin struct {
	Location string // for pontoon keys, empty means the cluster's history
	At       string
	Revision int64 // set to that of the point, once that is found
	Tenant   string
	Force    bool

	identity     string
	revisionFlag string
	scope        backup.Scope
	archive      *archive.Archive
	point        *archive.Point
}

// Register adds the flags that select the point and decrypt it.
func (o *Origin) Register(cmd *cobra.Command, revisionFlag, byDefault string) {
	o.revisionFlag = revisionFlag
	fs := cmd.Flags()
	fs.StringVar(&o.At, "at", "", `point in time: 21:30, "2026-12-18 21:30", or 5m for five minutes ago (default: `+byDefault+")")
	fs.Int64Var(&o.Revision, revisionFlag, 0, "revision, instead of a point in time")
	fs.StringVar(&o.identity, "identity", "", "path to the age identity file that decrypts the backups")
}

// RevisionFlag returns the argument that selects the same point, however much later a command runs.
func (o *Origin) RevisionFlag() string { return fmt.Sprintf("--%s=%d", o.revisionFlag, o.Revision) }

// Check rejects flags that would silently select the default, such as an unset shell variable.
func (o *Origin) Check(cmd *cobra.Command) error {
	hasTime, hasRevision := cmd.Flags().Changed("at"), cmd.Flags().Changed(o.revisionFlag)
	switch {
	case hasTime && hasRevision:
		return cli.Usagef("--at and --%s are mutually exclusive", o.revisionFlag)
	case hasRevision && o.Revision < 1:
		return cli.Usagef("invalid --%s %d: expected a positive revision", o.revisionFlag, o.Revision)
	case hasTime:
		if _, err := cli.ParseMoment(o.At, time.Now()); err != nil {
			return cli.Usagef("--at: %w", err)
		}
	}
	return nil
}

// Open opens the backups.
func (o *Origin) Open() (err error) {
	o.archive, err = OpenArchive(o.Location, o.identity)
	return err
}

// findPoint finds the point in time, and prints it.
func (o *Origin) findPoint(cmd *cobra.Command, span ids.Span) (*archive.Point, error) {
	p, text, err := FindPoint(cmd.Context(), o.archive, span, o.At, o.Revision)
	if err != nil {
		return nil, err
	}
	fmt.Fprintln(cmd.OutOrStdout(), text)
	o.point, o.Revision = p, int64(p.Revision)
	return p, nil
}

// PrepareRestore finds the point for a restore in place. The prefix includes that of the tenant.
func (o *Origin) PrepareRestore(cmd *cobra.Command, prefix []byte, deletions bool) error {
	o.scope.Prefix = string(prefix)
	p, err := o.findPoint(cmd, o.scope.Span())
	if err == nil && deletions && p.Gaps.Overlaps(o.scope.Span()) {
		return errors.New("--delete would delete keys that this incomplete backup lacks: remove the flag, or choose a " +
			"prefix that excludes them")
	}
	return err
}

// CheckChanges rejects a restore in place that concerns an unfinished adoption, or a tenant's predecessor. It returns the
// tenants that change, and a client that writes to no others.
func (o *Origin) CheckChanges(ctx context.Context, c *cli.Conn, changes *bulk.Changes) ([]bulk.TenantChanges, *bulk.BoundKV, error) {
	if err := checkRestoredAdoptions(ctx, c, o.archive, o.point, o.scope.Prefix, changes); err != nil {
		return nil, nil, err
	}
	return o.checkTenants(ctx, c, o.archive, o.point, changes)
}

// PrepareDump finds the point for a dump of a prefix, which excludes that of the tenant. It makes the checks of a snapshot
// file, and returns the tenant's prefix.
func (o *Origin) PrepareDump(cmd *cobra.Command, prefix []byte) (namespace []byte, _ error) {
	o.scope.Prefix = string(prefix)
	p, err := o.exportPoint(cmd, o.archive)
	if err != nil {
		return nil, err
	}
	if o.Tenant != "" {
		namespace = []byte(o.scope.Prefix)
	}
	dumped := backup.Scope{Prefix: string(namespace) + string(prefix)}
	switch {
	case o.Force:
		return namespace, nil
	case p.Gaps.Overlaps(dumped.Span()):
		return nil, errors.New("this incomplete backup lacks some of the keys: pass --force to dump the others")
	}
	return namespace, checkExportedAdoptions(cmd.Context(), o.archive, p, dumped.Prefix)
}

// Keys returns the keys of a span at the point. They are verified only once the source has returned nil.
func (o *Origin) Keys(ctx context.Context, span bulk.Span) bulk.Source {
	return func(fn func(*mvccpb.KeyValue) error) error {
		var failed error
		err := o.archive.History(ctx, o.point, ids.UserSpan(span.Start, span.End), o.point.Revision, func(ev *kvevent.Event) bool {
			if ev.Tombstone { // it was deleted at this very revision
				return true
			}
			failed = fn(&mvccpb.KeyValue{
				Key: ids.EtcdKey(ev.Key), Value: ev.Value, Lease: ev.Lease,
				CreateRevision: int64(ev.Create), ModRevision: int64(ev.Rev), Version: ev.Version,
			})
			return failed == nil
		})
		return cmp.Or(err, failed)
	}
}
