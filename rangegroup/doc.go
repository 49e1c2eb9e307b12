// Package rangegroup keeps the replicas of ranges on one node. A range is a span of the keyspace with a Raft
// group of its own. The leader of a range evaluates requests, orders them, gives them revisions and proposes
// them. Every replica applies the log to the node's storage engine, serves reads, and feeds watchers.
//
// A Host holds all replicas of a node, and each Replica is the state machine of one Raft group. Package
// multiraft runs the groups on a few workers: a replica gets a turn when messages, committed entries or
// requests wait for it.
//
// # A put
//
//	Host.Submit ──► inbox ──► a worker's turn: Replica.process
//	                             │
//	  ┌──────────────────────────┘
//	  ▼
//	queue ──► evaluate ──► exchange with the sequencer ──► revisions ──► one Raft entry for the batch
//	                                                                        │
//	  ┌─────────────────────── committed ───────────────────────────────────┘
//	  ▼
//	clients are answered ──► one write batch for the engine ──► waiting readers, feeds
//
// The way of requests through their leader is called the pipeline (package pipeline). Evaluation sees the
// applied state, overlaid by the writes of everything in the pipeline. So a thousand clients that put one key
// do not wait for one another. An exchange gives revisions to a batch of requests. It also proves that no
// newer leader of the range has registered.
//
// # A linearizable read
//
//	Host.Confirm ──► inbox ──► exchange ──► Claim{Revision: R, Index: i, Locked: …}
//	Host.WaitApplied(i) ──► Host.Read(span, R)
//
// The exchange begins after the request has arrived, and all readers that wait share it. Everything at or
// below R is final, and any replica that has applied index i can serve the read. If an undecided transaction
// has locked a part of the span, the reader first sends a Settle. That is answered when the transaction has
// ended, or when its revision will be greater than R.
//
// # Transactions, leases, changes of ranges
//
// A transaction over several ranges consists of steps. Prepare locks keys in every range, Commit decides in
// the range of the anchor key, and Resolve applies the outcome in the others. Package txn coordinates the
// steps, and each passes the pipeline of its range. The steps of package lease do the same. A split, a merge
// and a change of replicas are entries in the range's own log. If keys come or go, the pipeline has to be
// empty first.
//
// # What the caller has to do
//
//  1. New makes a Host. Its methods Accept, Displace and Removed belong into the multiraft.Config of the
//     groups.
//  2. SetTransactions and SetLeases plug in the node's services.
//  3. Add opens each range that the engine holds. After that, start the groups, then call Start.
//  4. To stop, close the groups first. Then Close fails everything that still waits.
//
// All methods of a Host may be called from any goroutine. Submit, Confirm, Transfer, Note and
// RaiseCommitAfter do not block. ConfirmWait, WaitApplied, Hash, Versions and Previous may block until their
// context ends. Callbacks are called on the caller's goroutine or on a worker that runs other ranges as well,
// so they must not block. The same holds for the functions in Deps, and for the methods of Sequencer,
// Transactions, Leases and FeedSink.
//
// # Rules
//
//   - While a group runs, only its worker uses the fields of the Replica that the worker owns. Other
//     goroutines send events through the inbox, and read what the replica has published.
//   - Requests for keys are proposed in the order in which they pass the pipeline. A leader answers none of
//     them before an exchange of its term has succeeded.
//   - What is appended is applied: a leader refuses a request before it is in the log, never after. The only
//     exception is a change of the range that does not fit the range's generation. All replicas skip it
//     alike.
//   - No replica applies an event at or below a revision that a claim has made final.
//   - A request that waits for a lock or a lease stays outside the pipeline, because the request that ends
//     its wait has to pass.
//   - Every request is answered exactly once. When a term ends, the log decides about appended requests, and
//     all others fail at once.
//
// # Where to start reading
//
//	host.go       Host: the calls of the rest of the node; handlers.go serves them to other nodes
//	replica.go    a turn of the worker, and how entries are applied
//	leading.go    the begin and end of a term; owned.go is the replica as its pipeline sees it
//	change.go     changes of a range: split.go, merge.go, replicas.go; life.go: how replicas come and go
//	feed.go       events for watchers, and the history of keys
//	gc.go         removal of old versions, by span in gcpass.go; retention.go: how long history stays
//	check.go      compares replicas; splitkey.go and loadsplit.go find where to split a range
//
// # This folder
//
//	pipeline    what a leader does with requests
//	request     the table of requests: a new one begins there
//	logentry    the format of log entries
//	eval        what etcd's requests mean
//	keycount    how many keys are live at a revision
//	unfinished  the error of a wait that has ended while the work continues
//	internal    a leader's side of transactions (participant), its locks and leases, and the registry of replicas
//
// It may import multiraft, storage, internal and proto.
package rangegroup
