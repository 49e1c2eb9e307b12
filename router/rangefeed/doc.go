// Package rangefeed is where a node's watchers get their events from. The ranges of the cluster produce the
// events, and package watch passes them to clients. Backups read the history of ranges here as well. The name
// is that of CockroachDB's feeds.
//
// A Source subscribes to the feed of a range, and reads the range's history. It uses the local replica if
// there is one that is not behind, else another node's. It also finds out up to which revision the events of
// a range are complete.
//
//	Hub of package watch
//	  ├─ Subscribe ──┬─ replica here ─────► localFeed ◄── rangegroup
//	  │              └─ no replica here ──► inStream ── FeedNext ──► outStream ◄── rangegroup there
//	  ├─ Versions ───┬─ replica here ─────► Feeds.Versions
//	  │              └─ no replica here ──► FeedVersions, to a node that has one
//	  └─ Resolve ──────► the leaders' claims; Settle for spans that a transaction has locked
//
// # What the caller has to do
//
//  1. NewSource makes a Source for watch.New. Feeds is a *rangegroup.Host.
//  2. The transport's handler for MethodFeed is Source.HandleFeed.
//  3. Close the watch hub first, then the Source, then the client.
//
// All methods may be called from any goroutine. Those with a context may block until it ends. Resolve and
// HandleFeed do not block. Callbacks and the methods of a watch.Sink are called on the workers that run
// ranges, so they must not block either.
//
// # Rules
//
//   - A subscription delivers every event after its index once, in order, or it ends. Its subscriber then
//     reads the missed events from the history.
//   - All subscriptions to one other node share a stream. Its answers are handled in order, and one that is lost
//     ends all of them.
//   - The events that wait for another node are bounded. A node that is too slow loses its subscriptions.
//   - A previous version is supplied only on request, and only if it was read. "None" is a tombstone, so that it
//     differs from "not supplied".
//   - A follower learns about a commit late, unless the leader knows that the follower has watchers. So the
//     source repeats this to the leaders' nodes.
//
// # Where to start reading
//
//	source.go   Source, the feeds of local replicas, and replicas that are behind
//	remote.go   subscriptions to other nodes; instream.go and outstream.go are the two ends of their stream
//	serve.go    the calls of other nodes
//	resolve.go  claims for watchers, and transactions that hold them back; nodeclaim.go: one claim per node
//	activity.go which nodes need not be asked for one
//	previous.go previous versions that travel with events
//	versions.go reads of history; versionsbatch.go: one call for all ranges of a node
//	history.go  the whole history of a range, for backups
package rangefeed
