// Package watch implements etcd's Watch over a keyspace that is cut into ranges. A watch is ordered, unique,
// reliable, atomic, resumable and bookmarkable, as etcd promises. This holds however many ranges it spans,
// and while these split, merge and move.
//
// Ranges know nothing of one another, so each has its own feed of events. The package merges these feeds: it holds an event
// back until all ranges of the watch are known to have nothing older. Then it sends whole revisions, in order. It owns no
// data: events and history come from a Source, which package rangefeed implements.
//
// # The parts
//
//	Source ──► feed ──► fan-in ──► synced watchers ──────────────► stream ──► client
//	  │                   │              ▲                           ▲  │
//	  │                   ▼              │ reaches the frontier      │  │ its queue is full
//	  │                backlog ────► catch-up ───────────────────────┘  │
//	  │                                ▲   ▲                            │
//	  └─────────────► history ─────────┘   └────────────────────────────┘
//
//	this package      ordering: which events a watcher gets next, and when they are final
//	internal/stream   clients: requests, queues, responses, progress and permissions
//	internal/history  past events, read from storage and cached in windows
//	internal/prevkv   previous versions, for prev_kv
//
// Each part has its own locks and its own rules, which its doc.go lists. The other internal packages are small helpers.
//
// # The life of an event
//
// A range applies an entry and calls its feed. The feed passes the events to each fan-in that the range is in, where they
// wait in a heap. The range's leader, or a later batch, resolves the range up to a revision. When all ranges of the fan-in
// are resolved beyond an event, the fan-in releases it to the synced watchers of its key. Their streams queue and send it.
//
// A watcher that is new, or whose stream is full, is not synced. It is only a position, which a catch-up advances: from the
// fan-in's backlog if that reaches back far enough, and otherwise from history. At the frontier it takes the last events and
// becomes synced, in one step under the fan-in's lock.
//
// # Waiting and memory
//
// Writers never wait for watchers. A feed appends to an inbox, and what does not fit is read again later. The hub's workers
// run the fan-ins that have something new, and do not block either. Subscribing and reading history may block, so they run
// in pools.
//
// Inboxes, heaps, backlogs and queues share one budget (budget.Buffers), in which an event counts once. When it runs short,
// those that are furthest behind are evicted, and their watchers continue from history.
//
// # Rules of the ordering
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
//   - A backlog has every event above its low. A watcher reads it in whole revisions, and never from below that.
//   - A new event at or below P, which only a range recovery causes, cancels the watchers of its key. A fan-in that has
//     missed events, or may have, drops its cached history (missed.go).
//
// The patches in testdata/mutants break one rule each.
//
// # The caller's duties
//
//  1. Implement Source.
//  2. Call New and Start, and register Server.
//  3. Call FloorRaised when the compaction floor has risen, well before history is physically removed.
//  4. Call PermissionsChanged after each change of what Config.Guard permits.
//  5. Stop the gRPC server before Close.
//
// # Locks
//
// Hub.mu comes before fanIn.mu. Both fanIn.mu and feed.mu come before fanIn.in.mu, and fanIn.mu before feed.filter. A fan-in
// may call the other parts while it is locked, and they hold none of their locks when they call back for one of these. No
// lock is held during a call of the Source that may block.
//
// # Where to start reading
//
//	api.go               the Source and the Config
//	fanin.go             fanIn.step, which handles new events and releases the final ones
//	feed.go, locate.go   the inputs of a fan-in
//	ask.go, nodes.go     claims of ranges and of nodes
//	catchup.go           watchers behind the frontier; ring.go is their backlog, and replay.go their history
//	hub.go               the life of fan-ins; streams.go connects them to the clients
//
// # This folder
//
//	keyfilter  selects the events that a feed sends to another node
//	eventcopy  separates events from their log entries
//	internal   the parts that are listed above
//
// It may import storage, internal and proto.
package watch
