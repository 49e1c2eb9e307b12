package optional

import (
	"context"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// LeaderChecker is a router.Cluster that fails the readiness check while the node is cut off from range leaders.
type LeaderChecker interface{ ReachesLeaders() error }

// ServiceChecker is a router.Cluster that fails the readiness check while the node should get no new clients.
type ServiceChecker interface{ InService(context.Context) error }

// RevisionHolder is a router.Cluster that knows which history backups and snapshots still need.
type RevisionHolder interface {
	// Held returns the lowest revision that is held, or 0 if none is.
	Held(ctx context.Context) (ids.Revision, error)
}

// SizeLimiter is a router.Store that knows the size at which the node rejects new data.
type SizeLimiter interface{ SizeLimit() int64 }

// SpanSizer is a router.Store that estimates the size of a span on disk. A size of 0 is unknown.
type SpanSizer interface{ SpanBytes(ids.Span) int64 }

// SpanMeasurer is a router.Store that can read a small span to get its exact size.
type SpanMeasurer interface{ MeasureSpan(ids.Span) int64 }

// LeaseSplitChecker is a router.PlacementAdmin that can tell whether all nodes support several lease ranges.
type LeaseSplitChecker interface {
	CheckLeaseSplit(ctx context.Context) error
}

// Labeler is a router.PlacementAdmin that can change the labels of a node.
type Labeler interface {
	SetLabels(ctx context.Context, node ids.NodeID, labels map[string]string) error
}

// RemovalChecker is a router.PlacementAdmin that can tell whether ranges need a node to regain their quorum.
type RemovalChecker interface {
	CheckRemoval(ctx context.Context, node ids.NodeID) error
}

// Recoverer is a router.PlacementAdmin that serves the Recovery service.
type Recoverer interface {
	Recovery() pontoonpb.RecoveryServer
}

// CurrentSettings is a router.PlacementAdmin whose Settings may be stale.
type CurrentSettings interface {
	// CurrentSettings is Settings as a linearizable read.
	CurrentSettings(ctx context.Context) (map[string][]byte, error)
}
