package watch

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/internal/revision/deleting"
	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"github.com/pontoon-kv/pontoon/watch/internal/history"
	"github.com/pontoon-kv/pontoon/watch/keyfilter"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// These aliases re-export the event types of package kvevent.
type (
	Event          = kvevent.Event
	Batch          = kvevent.Batch
	CompactedError = kvevent.CompactedError
)

// Sink receives what a subscription delivers. The range's worker calls its methods in order, never two at
// once. They must not block and must not call back. Nothing comes after Ended.
type Sink interface {
	Batch(b Batch)
	// Ended is the end of the subscription: the replica is gone, took a snapshot, or its span changes. If the
	// span changes, Ended comes before any batch of the changed range. So a claim on the new span is never
	// taken for one on the old span.
	Ended(err error)
	// Appended is a hint that a local replica has appended an entry with a revision. Hints make claims arrive sooner.
	Appended(rev ids.Revision)
	// LeaderChanged is a hint that a local replica has learned of a new leader.
	LeaderChanged()
	// PreviousSpan covers the keys whose previous versions are currently wanted. It may be empty.
	PreviousSpan() ids.Span
}

// Subscription is a running subscription to a range.
type Subscription struct {
	// Index is the applied position at which the subscription begins. All batches with a greater Index
	// follow.
	Index uint64
	// Cancel ends the subscription. When it returns, no call to the sink is under way and none follows. It
	// may be called twice, and after Ended.
	Cancel func()
	// Filter changes which events are delivered: all, as at first, or those of the spans that were added and not
	// removed. Calls must not overlap. It is nil if the subscription always delivers all events.
	Filter func(ctx context.Context, all bool, changes []keyfilter.Change) (keyfilter.Applied, error)
}

// Claim is a guarantee by a range's leader: every event at or below Revision is final. A replica that has applied Index
// has all of them.
type Claim struct {
	Range    ids.RangeID
	Revision ids.Revision
	Index    uint64
	// By is the node that made the claim; 0: unknown.
	By ids.NodeID
	// Deleting is set while the range has long-held locks, of large deletions or of slow transactions. It lists all
	// locks, and claims more than Revision for the other keys.
	Deleting *deleting.Claim
	// Err says why there is no claim. The hub may ask again.
	Err error
}

// RangeRead is a part of a range whose history is to be read: Span of Range, from a state that has applied Index. Two hints
// save work, but a read that ignores them is still correct. With KeysOnly, only the Key and Rev of each event are needed.
// If Keys is not nil, it ascends, and no other keys of Span have events in the revisions that are read.
type RangeRead = history.RangeRead

// Source is where events come from. All methods may be called concurrently. Errors are those of package ids,
// or ctx's. After a *ids.WrongRangeError the descriptor is out of date and the Source knows the new one: call
// Locate again.
type Source interface {
	// Locate returns the ranges of a span in key order; together they cover it. If they are cached, it should return
	// them even if ctx is done.
	Locate(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error)
	// Subscribe delivers what the range applies from now on. It may call the sink before it returns.
	Subscribe(ctx context.Context, d *ids.Descriptor, sink Sink) (Subscription, error)
	// VersionsOf calls fn for all versions in (from, to] of the part of the read's span that lies in its range, until fn
	// returns false. They come in key order, each key's newest version first. fn may keep the event. With previous, it
	// tries to set Prev in the oldest version of each key.
	//
	// The state that is read has applied at least the read's index and its range's generation. After a *CompactedError
	// history above from is physically gone. After any error, all versions from some call of fn on may be missing.
	VersionsOf(ctx context.Context, read RangeRead, from, to ids.Revision, previous bool, fn func(*Event) bool) error
	// HistoryNode returns the other node that should serve the history of a range, or 0 if it is read on its own.
	HistoryNode(d *ids.Descriptor) ids.NodeID
	// VersionsAt is VersionsOf for several ranges of a node. It returns the reads that the node did not serve, for
	// which it has not called fn.
	VersionsAt(ctx context.Context, node ids.NodeID, reads []RangeRead, from, to ids.Revision, previous bool,
		fn func(*Event) bool) (left []RangeRead, err error)
	// Previous returns the newest version of key below rev, which is an event's revision. The state that is
	// read has that event. The result is nil if there is no such version, or if it is a tombstone. Errors are
	// those of VersionsOf.
	Previous(ctx context.Context, d *ids.Descriptor, key []byte, rev ids.Revision) (*Event, error)
	// PreviousPage is Previous for ascending keys of one range, for large deletions (see deleting.Paged). It returns the
	// version of the first key, and of as many others as fit into a page. A tombstone stands for none.
	PreviousPage(ctx context.Context, d *ids.Descriptor, keys [][]byte, rev ids.Revision) ([]*Event, error)
	// Resolve asks the leaders of ranges for claims that begin after the call. It calls done once for each
	// range, from any goroutine, perhaps before Resolve returns. done does not block. A claim covers the whole span of
	// the descriptor that it was requested with.
	Resolve(ranges []*ids.Descriptor, done func(Claim))
	// ClaimNode gets one claim for all ranges that a node leads. It calls done once, from any goroutine.
	ClaimNode(node ids.NodeID, req nodeclaim.Request, done func(*nodeclaim.Claim, error))
	// MayLackQuorum reports whether a range may have lost quorum. An idle fan-in sends no requests, so it would not
	// notice by itself.
	MayLackQuorum(d *ids.Descriptor) bool
	// Confirm makes an exchange that begins after the call. It returns the current revision and the
	// compaction floor.
	Confirm(ctx context.Context) (current, floor ids.Revision, err error)
	// Refresh brings Current and Floor up to date. It gives up soon if the sequencer does not respond.
	Refresh(ctx context.Context)
	// Current is the greatest revision that this node knows.
	Current() ids.Revision
	// Floor is the greatest compaction floor that this node knows.
	Floor() ids.Revision
	// NoteAnswered and NoteEvent get the revisions and events that clients are about to see, so that later reads on this
	// node reflect them. They do not block.
	NoteAnswered(header ids.Revision)
	NoteEvent(ev *Event)
}

// Guard knows what clients may watch. Its methods may be called concurrently. Only Permit may block.
type Guard interface {
	// On reports whether authentication is enabled. If so, the hub calls Source.Confirm between the request's arrival
	// and Permit, so that the permissions are up to date.
	On() bool
	// Permit decides whether a new watcher may watch [key, rangeEnd), which are etcd keys as in the request. Its error
	// is a gRPC status with one of etcd's messages, which becomes the reason of the refusal.
	Permit(ctx context.Context, key, rangeEnd []byte) error
	// Client returns the client of a stream. ctx is the context of the call.
	Client(ctx context.Context) Client
}

// Client is the client of a stream. It stays the same client when its token expires.
type Client interface {
	// Access returns what the client may watch now. It does not block.
	Access() Access
	// Context is that of the call. The guard identifies the client by it even if the token has expired.
	Context() context.Context
}

// Access is what a client may watch. Values can be compared with ==. Equal ones permit the same.
type Access interface {
	// Permit is like Guard.Permit, but does not block and does not keep its arguments.
	Permit(key, rangeEnd []byte) error
}

// Config shapes a Hub. Sizes, counts and intervals have defaults. Dependencies are required, unless they say otherwise.
type Config struct {
	// Buffers bounds the events that wait between the feeds and the clients, for all watchers together. When it runs
	// short, the watchers that are furthest behind read their events from storage instead. The responses that are being
	// sent do not count: Memory bounds them. The Source may share it. The hub calls its Run.
	Buffers *budget.Buffers
	// BufferBytes is the size that was requested for Buffers (default 256 MiB). It only sets the default of HistoryBytes.
	BufferBytes int64
	// StreamBytes is how far a stream queues events and reads previous versions ahead of its client (default 4 MiB). A
	// watcher that has nothing queued may add one response to a queue of up to twice that size.
	StreamBytes int64
	// FanInBytes limits the events that one fan-in holds back until its other ranges are resolved. It separately limits
	// the fan-in's events that no worker has handled yet. By default, only Buffers applies.
	FanInBytes int64
	// WindowBytes is the size of one read of history (a pass) if HistoryBytes is used up (default 1 MiB). Such a pass
	// holds at most twice as much in memory, unless a single revision is larger. CatchUps passes run at once.
	WindowBytes int64
	// HistoryBytes bounds the history that is cached for watchers that are behind (default BufferBytes, but at least
	// 64 MiB). One pass reads up to a quarter of it.
	HistoryBytes int64
	// CatchUps is the number of passes over history that run at once (default 4). Workers is the number of
	// goroutines that run fan-ins (default 4). Joins is the number of subscriptions that begin at once
	// (default 256). Slow passes and subscriptions do not keep another fan-in or range from running one.
	CatchUps, Workers, Joins int
	// ProgressInterval is the time between progress notifications of watchers that requested them (default 10
	// min, at least 100 ms). Up to a tenth of it is added at random.
	ProgressInterval time.Duration
	// MaxRequestBytes is the size of the largest client request (default 1.5 MiB). Responses to watchers that
	// accept fragments are cut at 512 KiB more.
	MaxRequestBytes int
	// Memory is the node's memory for requests. If it is short, streams take less than the bounds above, and
	// watchers wait before they read history. It also bounds what fan-ins keep for watchers that catch up.
	Memory *budget.Broker
	// Guard decides what clients may watch. See also PermissionsChanged.
	Guard Guard
	// History returns what a client's tenant sees, as of the exchange that precedes Guard.Permit. An error ends the
	// stream.
	History func(context.Context) (tenancy.History, error)
	// AwaitPermissions is called before events up to a revision are sent. It returns nil once PermissionsChanged has
	// returned for all revocations that precede the revision. It must fail soon otherwise, and is then retried.
	AwaitPermissions func(context.Context, ids.Revision) error
	// Pace lets requests for claims overlap on a slow network. nil: one at a time for each range or node.
	Pace *pace.Meter
	// Heat gets the keys of some events that are sent.
	Heat       *heat.Sampler
	Logger     *zap.Logger
	Registerer prometheus.Registerer
}
