// Package watch implements etcd's Watch over a keyspace that is cut into ranges. A watch is ordered, unique,
// reliable, atomic, resumable and bookmarkable, as etcd promises. This holds however many ranges it spans,
// and while these split, merge and move.
//
// Ranges know nothing of one another, so each has its own stream of events. The package joins these streams:
// it holds an event back until all ranges of the watch are known to have nothing older. Then it sends whole
// revisions, in order. It owns a node's feeds, its watchers, and the buffers between them. It owns no data:
// events and history come from Source.
//
//	Source: ranges on this or other nodes                      (api.go; package rangefeed implements it)
//	  │ batches: events, index, resolved          ▲ claims      ▲ versions of the past
//	  ▼                                           │ on demand   │
//	feed, one for each range and node             │             │         (feed.go)
//	  │                                           │             │
//	  ▼ input: what a fan-in gets from a feed     │             │
//	fan-in, one for each run of ranges ───────────┘             │         (fanin.go)
//	  │   heap: events above the frontier wait                  │
//	  │   frontier = the least resolved revision of all inputs  │
//	  ├── ring: what was released last                          │
//	  ▼                                                         │
//	set of synced watchers ◄── joins when it reaches the ── catch-up: a watcher
//	  │  map and interval tree  frontier (catchup.go)           │  behind the
//	  │  (watcher.go)                                           │  frontier
//	  ▼                                                         ▼
//	stream: a queue for each client ─────── full or evicted: the watcher is behind until the client reads
//	  │                                                           (stream.go, server.go, progress.go)
//	  ▼
//	client
//
// # The life of an event
//
// A range applies an entry and calls the feed with its events. The feed passes them to each fan-in that the
// range is in, where they wait in a heap. The range's leader, or a later batch, resolves the range up to a
// revision. When all ranges of the fan-in are resolved beyond the event, the fan-in releases it to the
// watchers of its key. Each watcher's stream queues it, and a goroutine of the stream sends it.
//
// A new watcher, or one whose client reads too slowly, is not in the fan-in's set. It gets history in
// windows, which one watcher reads (collect.go) and all of the fan-in share (window.go). A long history is first
// scanned for its keys and revisions, so that each window reads only its own keys (outline.go). The ring keeps what is
// released meanwhile (ring.go). The watcher takes the rest from the ring and joins, in one step under the fan-in's lock.
//
// # Waiting
//
// Writers never wait for watchers. A feed appends to an inbox; what does not fit is dropped and read
// again later. The hub's workers run fan-ins that have something new, and do not block either. Subscribing
// and reading history may block, so they run in pools (pool.go). A stream has one goroutine that
// sends and one that receives. Slow reads overlap on a bounded number of helpers (overlap.go).
//
// # Memory
//
// Inboxes, heaps, backlogs and streams share one budget (budget.Buffers), and none has a size of its own. When it runs
// short, those that are furthest behind are evicted: a fan-in spills its heap (memory.go), and a stream replaces its
// queued events by gaps (buffer.go). History and large revisions have their own allowances (window.go, large.go).
//
// # Rules
//
//   - The frontier P of a fan-in is final. Everything at or below it was released, whole revisions at a time,
//     in the order (revision, op, key). P is the least v of the fan-in's inputs, where v is the revision up
//     to which an input is complete.
//   - An idle fan-in sends no questions. While an event waits, the fan-in asks the ranges that are resolved
//     below it, with one request at a time for each, or paced ones on a slow network. It also asks once when
//     its node appends an entry.
//   - A fan-in over many ranges asks their leaders' nodes. An input that a node's claims cover is resolved
//     up to the newest of them, until one lists the input as changed.
//   - A feed from another node skips the events that nobody watches. A watcher becomes synced only above the
//     revisions that were skipped before its span was added (filter.go).
//   - A claim (V, i) counts once the feed has delivered index i.
//   - A frontier is final only in the span of its fan-in, because a claim can leave out locked keys. The watchers
//     that a long-held lock does not concern move to a narrower fan-in until it is released (detour.go).
//   - A subscription first joins the feed, whose events go into the heap. It then reads all versions above
//     the input's v, as of at least the index at which it joined. Until then v does not rise. An event that
//     comes both ways is dropped: it is next to its copy in the heap, or at or below P.
//   - An input whose feed has ended is replaced by inputs for the ranges that now own its span, with its v. A
//     watcher whose own run of ranges has changed by that moves to another fan-in one second later.
//     Keys without a known range keep an ended input, which holds the frontier until they have one.
//   - A range without a leader stops the frontier. If memory then runs short, the fan-in
//     drops its heap and notes the revision up to which it did. Until the frontier is there, its watchers read from
//     storage what is final.
//   - A watcher whose queued events were evicted gets nothing after the gap, not even progress. It continues from history.
//   - A new event at or below P, which only a range recovery causes, cancels the watchers of its key.
//   - A cached window serves a watcher only if it covers the watcher's span and begins at or below its position.
//     A fan-in that has missed events, or may have, drops its windows and outlines.
//   - An event without Prev says nothing about its previous version, so that is fetched (previous.go, pages.go).
//     If that takes too long, the stream's other watchers go first (postpone.go).
//   - A watcher gets a revision in full, or is canceled before it (response.go, large.go).
//   - Progress is a revision up to which the client has everything. It is never below anything that the
//     client was sent.
//   - A watcher that is not permitted any more is held: its client gets nothing of it. If it is permitted
//     again soon, it continues without a gap. Otherwise it is canceled.
//
// The tests in model_test.go switch off one rule at a time.
//
// # The caller's duties
//
//  1. Implement Source.
//  2. Call New and Start, and register Server.
//  3. Call FloorRaised when the compaction floor has risen, well before history is physically removed.
//  4. If permissions can change, set Config.Guard, and call PermissionsChanged after each change.
//  5. Stop the gRPC server before Close.
//
// # Locks
//
// The order is stream.permissions, Hub.mu, fanIn.mu, stream.mu, history.mu. Both feed.mu and fanIn.mu come before
// fanIn.in.mu, and fanIn.mu before feed.filter. pageCache.mu comes after collector.mu, and before allowance.mu.
// No lock is held during a call of the Source. A feed's lock is held only while the Source calls
// the feed.
//
// # Where to start reading
//
// Read api.go, then fanIn.step in fanin.go, which handles new events and releases final ones. After that:
// feed.go and locate.go (inputs of a fan-in), ask.go and nodes.go (claims of ranges and of nodes),
// catchup.go and replay.go (watchers behind the frontier), stream.go and server.go (clients),
// progress.go (bookmarks), hold.go (revoked permissions), hub.go (the life of fan-ins), late.go (which
// watchers are behind).
package watch
