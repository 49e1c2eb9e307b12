// Package pipeline is the request path of a range leader. It evaluates requests in batches, gets their revisions from
// the sequencer, proposes them and responds. It also makes claims for readers. Package rangegroup has the replicas
// that own the pipelines. CockroachDB does this work in its latches, lock table and proposal buffer.
//
//	Submit ──► queue ──► evaluate ──► exchange with the sequencer ──► one log entry for the batch
//	                                                                        │
//	                     Applied ◄── the engine has it ◄── Committed ◄──────┘
//	                        │                                  │
//	                     the batch is forgotten             clients get their responses
//
// A Pipeline serves one term of one leader. Its Owner, a replica, calls it on the worker that runs the range,
// and the pipeline asks its owner for everything else: to append an entry, to send a response, to call
// Advance again later. Deps is what all pipelines of a node share.
//
// # What the owner has to do
//
//  1. New makes the pipeline when the replica is elected. Load follows when an entry of that term is applied:
//     only then does the engine have everything that earlier leaders may have acknowledged.
//  2. Submit and Confirm take requests. Advance does everything that need not wait. Call it after each event,
//     and when Owner.Turn asks for it.
//  3. Before entries are applied, Committed responds to their clients. After that, Applied forgets them.
//  4. Appended reports entries that the replica appended itself.
//  5. Stop ends the term. It returns the batches in doubt, whose fate the log decides. Renew makes the next
//     pipeline of the same term, after the range got or lost keys.
//
// # Where to start reading
//
//	api.go        the calls above; owner.go has what a pipeline needs from its replica
//	pipeline.go   batches and their evaluation; queue.go has the requests that wait for one
//	fetch.go      requests whose keys are read off the worker, while the disk is cold
//	exchange.go   exchanges with the sequencer, claims, log entries
//	unproven.go   responses of the sequencer that arrive before their proofs
//	ahead.go      responses that are below the range's own revisions
//	steps.go      requests of cross-range transactions and leases
//	services.go   claims, and what a pipeline needs from the sequencer, transaction and lease services
//	invariants.go consistency checks, for test builds
//
// The state that requests are evaluated against is in the packages under rangegroup/internal: overlay has the
// unapplied writes, participant the transactions, locktable their locks, and leasestate the leases.
package pipeline
