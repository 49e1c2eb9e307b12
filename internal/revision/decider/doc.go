// Package decider lets the placement group decide a batch of transactions that have no range in common. Every request
// depends on that group already, so a member of the batch does not come to depend on the ranges of the others.
//
// The placement leader takes the place of the anchor's range in the protocol of package txn:
//
//	Open ──► open ──Commit──► proposed ──► committed ──Forget──► deleted with a later entry
//	          └── Finish, an abort, a timeout, or the end of the term ──► unknown
//
// # Invariants
//
//   - A coordinator opens an attempt once, before it locks anything. Only the leader that has opened it can commit it,
//     and only in that term. So a delayed Commit cannot commit an attempt that was aborted or forgotten, or that began
//     before a recovery of the group.
//   - Only commits are logged. An unknown attempt is presumed to have aborted, but only by a leader that has confirmed
//     its leadership after the request arrived.
//   - A Commit gets its revisions and is proposed in one step. Queries wait from then on, so none promises a revision
//     above the one that the attempt has.
//   - Outcomes contain the batch's writes, so their bytes are limited. A range without quorum cannot prepare, so it
//     holds on to no more outcomes than were unresolved when it failed.
//
// Package placement drives a Leader, and package catalog stores the decisions.
package decider
