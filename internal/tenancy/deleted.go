package tenancy

import (
	"strconv"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// DeletionSetting is the cluster setting with a revision just after the last deletion of a tenant. Only the cluster's
// compaction removes a deleted tenant's history from the disks, so snapshots and full backups are compacted to this revision.
const DeletionSetting = "backup/tenant-deleted"

// FormatDeletion returns a value of DeletionSetting.
func FormatDeletion(revision ids.Revision) []byte { return strconv.AppendInt(nil, int64(revision), 10) }

// ParseDeletion returns the revision in a value of DeletionSetting, or 0 if there is none.
func ParseDeletion(value []byte) ids.Revision {
	revision, err := strconv.ParseInt(string(value), 10, 64)
	if err != nil {
		return 0
	}
	return ids.Revision(revision)
}
