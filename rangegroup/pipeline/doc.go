// Package pipeline is what the leader of a range does with requests. It locks, evaluates, numbers, proposes
// and answers them, and it makes claims for readers. Package rangegroup has the replicas that the pipelines
// belong to. CockroachDB does this work in its latches, lock table and proposal buffer.
//
//	Submit ──► queue ──► evaluate ──► exchange with the sequencer ──► one log entry for the batch
//	                                                                        │
//	                     Applied ◄── the engine has it ◄── Committed ◄──────┘
//	                        │                                  │
//	                     the batch is forgotten             the clients are answered
//
// A Pipeline serves one term of one leader. Its Owner, a replica, calls it on the worker that runs the range,
// and the pipeline asks its owner for everything else: to append an entry, to answer a request, to call
// Advance again later. Deps is what all pipelines of a node share.
//
// # What the owner has to do
//
//  1. New makes the pipeline when the replica is elected. Load follows when an entry of that term is applied:
//     only then does the engine have everything that earlier leaders may have acknowledged.
//  2. Submit and Confirm take requests. Advance does everything that need not wait. Call it after each event,
//     and when Owner.Turn asks for it.
//  3. Before entries are applied, Committed answers their clients. After that, Applied forgets them.
//  4. Appended tells of entries that the replica appended itself.
//  5. Stop ends the term. It returns the batches in doubt, which the log decides about. Renew makes the next
//     pipeline of the same term, after the range got or lost keys.
//
// # Where to start reading
//
//	api.go          the calls above; owner.go: what a pipeline asks of its replica
//	pipeline.go     the queue, the batches, and their evaluation; overlay.go: state that is not applied yet
//	exchange.go     exchanges with the sequencer, claims, log entries
//	unproven.go     responses of the sequencer that arrive before their proofs
//	steps.go        transactions over several ranges; records.go has their tables, locks.go their locks
//	settle.go       waiting for transactions: by readers, by other transactions, by the node
//	spandelete.go   deletion of spans, in parts
//	leases.go       keys that are attached to leases; leasekeys.go, leasesteps.go and leasewaits.go go with it
//	leaserecords.go the records of leases, and leaseexpiry.go their deadlines
//	leasetimers.go  remaining TTLs across planned moves; leasecheckpoints.go: across failures
//	services.go     claims, and what a pipeline needs of the sequencer, of transactions and of leases
//	invariants.go   consistency checks of the overlay and the lock table, for test builds
package pipeline
