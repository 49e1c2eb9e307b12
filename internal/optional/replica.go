package optional

import (
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// LeasePolicy is a pipeline.Leases that knows which lease features the cluster has enabled.
type LeasePolicy interface {
	// NarrowLocks reports whether other keys of a span may be written while a lease's keys there are deleted.
	NarrowLocks() bool
	// CheckpointInterval returns the time between checkpoints of a lease, or 0 for none. It does not change.
	CheckpointInterval() time.Duration
	// MayCheckpoint reports whether every node removes a checkpoint when it renews the lease.
	MayCheckpoint() bool
}

// LeaseTimerSender is a pipeline.Leases that passes the remaining TTLs of leases to their next leader.
type LeaseTimerSender interface {
	// HandOver sends each request to the range of its first lease. It does not block.
	HandOver(requests []*pontoonpb.LeaseTimersRequest)
}
