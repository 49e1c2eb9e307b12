// Package rangefeed supplies a node's watchers with events. Ranges produce the events, and package watch sends them
// to clients. Backups also read the history of ranges through this package. The name comes from CockroachDB.
//
// A Source subscribes to the feed of a range, and reads the range's history. It uses the local replica if there is
// one that is not lagging, and otherwise another node's, in its own zone if possible (package replicas). It also fetches
// claims, which tell up to which revision a range's events are complete, like resolved timestamps.
//
//	Hub of package watch
//	  ├─ Subscribe ──┬─ replica here ─────► localFeed ◄── rangegroup
//	  │              └─ no replica here ──► inStream ── FeedNext ──► outStream ◄── rangegroup there
//	  ├─ VersionsOf ─┬─ replica here ─────► Feeds.Versions
//	  │              └─ no replica here ──► FeedVersions, to a node that has one
//	  └─ Resolve ──────► the leaders' claims; Settle for spans that a transaction has locked
//
// # Setup and shutdown
//
//  1. NewSource creates a Source for watch.New. Feeds is a *rangegroup.Host.
//  2. The transport's handler for MethodFeed is Source.HandleFeed.
//  3. Close the watch hub first, then the Source, then the client.
//
// A Source is safe for concurrent use. Methods that take a context may block until it is done. Resolve and HandleFeed
// do not block. Callbacks and the methods of a watch.Sink run on the ranges' workers, so they must not block either.
//
// # Invariants
//
//   - A subscription delivers every wanted event after its index once, in order, or it ends. Its subscriber then
//     reads the missed events from the history.
//   - A read of history delivers each version once, in order, even if it changes replicas halfway.
//   - A subscription keeps reaching the index that its range's leader claims, or it ends.
//   - All subscriptions to one other node share a stream of long polls. Its responses are handled in order, and
//     losing one ends all the subscriptions.
//   - The events queued for another node share the memory of this node's watchers. If that runs short, a node that is
//     too slow loses its subscriptions.
//   - A previous version (for prev_kv) is supplied only on request, and only if it could be read. "There was none" is
//     sent as a tombstone, to distinguish it from "not supplied".
//   - A follower learns of a commit late, unless the leader knows that the follower has watchers. So the source
//     periodically tells the leaders' nodes.
//
// # Where to start reading
//
//	source.go   Source, the feeds of local replicas, and replicas that are behind
//	remote.go   subscriptions to other nodes; instream.go and outstream.go are the two ends of their stream
//	filter.go   which events a subscription to another node carries
//	progress.go the check that each feed makes progress
//	serve.go    the calls of other nodes
//	resolve.go  claims for watchers, and transactions that hold them back; nodeclaim.go: one claim per node
//	activity.go idle nodes, which need not be asked for a claim
//	previous.go previous versions that travel with events; previouspage.go: those of large deletions
//	versions.go reads of history; versionsbatch.go: one call for all ranges of a node
//	history.go  the history of a range, for backups
package rangefeed
