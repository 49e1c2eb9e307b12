// Package txn coordinates transactions whose keys lie in several ranges, and chooses the node on which it does
// so. It also recovers transactions whose coordinator is gone.
//
// The package owns no replicated state. Locks and outcomes belong to the ranges (package rangegroup), and
// rangegroup/eval decides what a request means. Net finds the leaders of ranges; package router
// implements it.
//
// # An attempt
//
//	client        coordinator             anchor's range          other ranges
//	  │  Execute       │                         │                      │
//	  ├───────────────▶│ plan, lay out, age      │                      │
//	  │                ├─ Prepare ──────────────▶│─────────────────────▶│  lock, read
//	  │                │◀──────── token, commit after, state of keys ───┤
//	  │                │ evaluate                │                      │
//	  │                ├─ Commit {effects} ─────▶│ one revision r, one  │
//	  │                │                         │ entry: the outcome   │
//	  │◀───────────────┤◀───────────── r ────────┤                      │
//	  │                ├─ Resolve {r, effects} ─────────────────────────▶  apply, unlock
//	  │                ├─ Forget ───────────────▶│                      │
//
// The anchor is the first key that the request may write. Its range decides the transaction. That range, and those that are
// only read, usually keep their locks in memory. The others log theirs.
//
// A request that writes nothing, or that fails with an etcd error such as "key not found", ends with Finish instead
// of Commit. The anchor then confirms that all reads under the locks were current at one revision, and aborts.
//
// # Invariants
//
//   - Commit or Finish is sent only when all participants are prepared. Before that, only the coordinator can
//     decide, so it aborts by telling the participants.
//   - The anchor of a batch is in a range of each member, or is the placement group (package decider). Transactions share
//     a batch only if recent ones have linked their ranges.
//   - A batch evaluates only the members for which it holds all locks.
//   - After Commit the coordinator never aborts, because only the anchor decides then.
//   - A Prepare whose outcome is unknown is never resent. The attempt is aborted, and the next one has a new ID.
//   - An anchor that does not know an attempt has aborted it, if it had the attempt only in memory and was not rebuilt.
//     Otherwise it may have lost the outcome, so the client gets an *ids.AmbiguousError, and nothing is retried.
//     The same holds for an abort by a rebuilt anchor.
//   - An outcome is deleted (Forget) once all participants have resolved it and the coordinator will send no more
//     steps of the attempt.
//   - An unreachable coordinator may be on a paused machine, so no timeout applies to it. Its outcomes are kept until
//     its node responds, even as a new process, or is removed from the cluster.
//
// # Conflicts
//
// Conflicts are resolved by a variant of wound-wait. The older transaction waits, and notifies the younger (Wound).
// If the younger is itself waiting for a lock, it aborts (Yield) and retries with the same age. So the oldest
// transaction always makes progress.
//
// Small transactions that conflict at one coordinator, or arrive while it is busy, share an attempt. Such a batch skips
// most locks that another coordinator has, and leaves out the members that need them.
//
// # Overload
//
// Slowness must not cause extra work. Batches grow as attempts take longer, only a participant that may have no
// leader is probed, and while a coordinator is active, its anchor is queried only for readers.
//
// # Recovery
//
// A range reports to the service on its leader's node which locks block requests (Blocked), and which
// outcomes were not forgotten (Unforgotten). The service asks the attempt's anchor for the outcome. It asks
// the coordinator's node whether the coordinator still works on the attempt. Then it acts:
//
//   - For readers, it raises the revision above which an undecided attempt will commit.
//   - It makes the anchor abort an abandoned attempt, and for readers also one whose locks the anchor has lost.
//   - It tells the participants the outcome of a decided one.
//
// # Usage
//
// New creates a Service. Execute may be called from any goroutine. It expects a validated request that spans several
// ranges. Close makes Execute fail, and returns when all goroutines have exited.
//
// # Where to start reading
//
//	api.go       Config, and Net: what the package needs of the client of ranges
//	dispatch.go  which node coordinates a transaction, and whether it may be batched
//	execute.go   attempts until one succeeds, fails permanently or times out
//	attempt.go   prepare and abort; decide.go: evaluate, commit, finish; resolve.go: spread and forget
//	batcher.go   when transactions share an attempt; member.go: their state; batch.go: how they are evaluated
//	anchor.go    which range may decide a batch; cohort.go and slow.go keep unrelated transactions apart
//	skip.go      leaves out the members whose keys another coordinator has locked
//	placement.go batches that the placement group decides
//	staged.go    large values that travel with the Prepares
//	ranges.go    waits for stuck ranges
//	progress.go  finds what else stalls a batch; obstacles.go keeps it out of batches
//	layout.go    from a plan to participants, from effects to their ranges; observed.go: the state they showed
//	large.go     transactions whose keys are too large for the replies to Prepare
//	leases.go    leases that requests name, and revocations over several ranges
//	recover.go   Blocked and Unforgotten; outlook.go explains them to operators
//	peers.go     calls between the services of nodes
//	service.go   the life cycle, timeouts and limits
//
// # This folder
//
//	internal/model  checks the commit protocol by exhaustive search
//
// It may import rangegroup, auth, storage, internal and proto.
package txn
