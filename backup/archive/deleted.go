package archive

import (
	"context"
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A full backup is compacted to the last deletion of a tenant, so that pruning eventually removes the tenant's values. An
// increment keeps all its points in time. It only records the last deletion, and a restore of a later point is compacted to it.
// A restore of an earlier point in that increment has no history, because other deletions may precede the point.

// catchUpsMax is how often a full backup is put off for tenants that were deleted during the increment before it. After that,
// it treats them as if they were deleted while it ran. So frequent deletions neither starve it, nor cost points in time.
const catchUpsMax = 3

// lastDeletion returns the revision of the last deletion of a tenant, or 0. Backups that begin later are at or above it.
func lastDeletion(ctx context.Context, o *Options) (ids.Revision, error) {
	settings, err := o.Witness.Settings(ctx)
	if err != nil {
		return 0, fmt.Errorf("failed to read the cluster's settings: %w", err)
	}
	deleted := tenancy.ParseDeletion(settings[tenancy.DeletionSetting])
	if deleted <= 0 {
		return 0, nil
	}
	current, _, err := o.Cluster.Confirm(ctx)
	return min(deleted, current), err // root can store any value
}

// needsIncrement reports whether a full backup would lose points in time of a schedule: those between the last backup and
// the deletion of a tenant. They need no hold, unless the cluster compacts.
func (o *Options) needsIncrement(last *Manifest) bool {
	return o.HasSchedule && last.Revision < o.tenantDeleted
}
