// Package stream is the clients' side of package watch. It serves etcd's Watch calls: it handles their requests, queues the
// events that the Ordering pushes, and sends them with progress notifications and cancellations, in order for each watcher.
//
//	requests ──► receiver ──► Ordering.Attach, Detach                   (requests.go)
//
//	Watcher.Push ──► queue ──► sender ──► response ──► memory ──► client
//	     │        (queue.go) (stream.go) (response.go) (admission.go)
//	     ▼             │                     │            │
//	   full         evicted        no previous version    no memory
//	     │             └─────────────────────┴────────────┘
//	     ▼                                   ▼
//	   behind                             rewound                       (postpone.go)
//
// A watcher that is behind keeps what it has queued, and its catch-up resumes when the queue has room. A watcher that is
// rewound loses its unsent responses: a new Watcher replaces it, at the position before the first of them. Either way it
// waits as a position.
//
// # Rules
//
//   - A watcher gets a revision in full, or is canceled before it. Nothing comes between the fragments of a revision.
//   - Each watcher's responses keep their order. The header of a response is never ahead of an event that its watcher has yet
//     to get, because clients resume from it. It may be below the header of another watcher's earlier response.
//   - A watcher that keeps up gets one response for each revision after its creation (Watcher.Push).
//   - A watcher that waits for memory delays no other, unless its client has a part of a revision (admission.go).
//   - Progress is a revision up to which the client has everything. It is never below anything that the client was sent for
//     the watchers concerned (progress.go).
//   - Whatever drops a watcher's events also drops the progress that was queued behind them.
//   - A watcher that is not permitted any more is held: its client gets nothing of it. If it is permitted again soon, it
//     continues without a gap. Otherwise it is canceled (hold.go).
//
// # Goroutines and locks
//
// A stream has one goroutine that sends, and one that receives. Stream.permissions is taken before Stream.mu. The Ordering
// may call a Watcher while it holds its own locks, except for Compact and CancelTooLarge, which call it back.
package stream
