package optional

import (
	"context"

	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// AppendSink is a rangegroup.FeedSink or watch.Sink that takes a hint when its replica has appended an entry with a
// revision. Hints make claims arrive sooner.
type AppendSink interface{ Appended(ids.Revision) }

// HintSink is a watch.Sink that also takes a hint when the range's leader has changed.
type HintSink interface {
	AppendSink
	LeaderChanged()
}

// PreviousSink is a watch.Sink that has watchers with prev_kv.
type PreviousSink interface {
	// PreviousSpan covers the keys whose previous versions are currently wanted. It may be empty.
	PreviousSpan() ids.Span
}

// ReportSource is a watch.Source that is told which revisions and events watch clients are about to see, so that later
// reads on this node reflect them. Its methods do not block.
type ReportSource[Event any] interface {
	NoteAnswered(header ids.Revision)
	NoteEvent(*Event)
}

// QuorumSource is a watch.Source that can tell when a range may have lost quorum. An idle fan-in sends no
// requests, so it would not notice by itself.
type QuorumSource interface {
	MayLackQuorum(d *ids.Descriptor) bool
}

// BatchSource is a watch.Source that can read many ranges of another node with one call, and takes the hints of a
// watch.RangeRead.
type BatchSource[RangeRead, Event any] interface {
	// VersionsOf is Versions, or with previous PreviousSource.VersionsWithPrevious.
	VersionsOf(ctx context.Context, read RangeRead, from, to ids.Revision, previous bool, fn func(*Event) bool) error
	// HistoryNode returns the node that should serve the history of a range, or 0 if it needs no call.
	HistoryNode(d *ids.Descriptor) ids.NodeID
	// VersionsAt is VersionsOf for several ranges of a node. It returns the reads that the node did not serve, for
	// which it has not called fn.
	VersionsAt(ctx context.Context, node ids.NodeID, reads []RangeRead, from, to ids.Revision, previous bool,
		fn func(*Event) bool) (left []RangeRead, err error)
}

// NodeClaimSource is a watch.Source that can get one claim for all ranges that a node leads.
type NodeClaimSource interface {
	// ClaimNode calls done once, from any goroutine.
	ClaimNode(node ids.NodeID, req nodeclaim.Request, done func(*nodeclaim.Claim, error))
}

// PreviousSource is a watch.Source that can supply previous versions in reads of history, and those of large
// deletions (see deleting.Paged) in pages.
type PreviousSource[Event any] interface {
	VersionsWithPrevious(ctx context.Context, d *ids.Descriptor, span ids.Span, from, to ids.Revision, index uint64,
		fn func(*Event) bool) error
	// PreviousPage is Previous for ascending keys of one range. It returns the version of the first key, and of as many
	// others as fit into a page. A tombstone stands for none. A node of release 0.5 causes errors.ErrUnsupported.
	PreviousPage(ctx context.Context, d *ids.Descriptor, keys [][]byte, rev ids.Revision) ([]*Event, error)
}

// SessionClient is a watch.Client whose identity outlives the token of its stream.
type SessionClient interface {
	// Context is that of the call. The guard identifies the client by it even if the token has expired.
	Context() context.Context
}
