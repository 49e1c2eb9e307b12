// Package adopt moves the keys and leases of a running etcd into a prefix of a serving cluster. It is a client of both,
// and keeps its progress in the destination. Package gate has the server's part.
//
//	preparing ─► copying ─► comparing ─► following ─► opening ─► done
//	                ▲───────────┴────────────┘        the cut
//	         history was compacted, or --recopy
//
// Each step reads a page of the source at its current revision, applies the watch events up to that revision to the keys
// that are already copied, and then copies or compares the page. So no read needs old history. After a full
// comparison, every key that changes on either side is compared again, which leaves the pause almost nothing to do.
//
// # Rules
//
//   - Every write is a transaction that also writes the Record, guarded by its previous revision and by the owner key.
//     So a delayed request or a superseded adopter changes nothing.
//   - A command never acts on a later adoption than the first that it has seen under a name.
//   - The prefix is closed and opened with a fencing token. Operators and older releases send none, so a session also
//     checks that the prefix is still closed before each batch of changes to the copy.
//   - A copy is identical only if all its keys were compared while one watch of the source lasted.
//   - After a gap in that watch, a complete copy loses a key without a lease only if the source proves that it has
//     lost no put, or Adopter.AcceptDeletions is set. A key that differs stops it until Recopy.
//   - A copy that is partial for more than one batch of events is hidden from root before the first write.
//   - At the cut, all copies are above Record.Base, the source is below it, and the destination is compacted to it.
//     So no revision that a client remembers from the source is valid in the destination. In a tenant, raising its
//     start replaces the compaction. A clone has no such clients.
//   - No key is written to the successor of a tenant, or copied from that of the source's tenant that contains Spec.Prefix.
//   - No key is copied that the source itself is still adopting.
//   - Keys are created and last changed in the source's order, so locks and queues keep their ranks.
//   - Leases have a TTL of over a century until the cut, so they need no running adopter.
//   - That TTL changes whenever an ID is reused, and a revocation names it. So a delayed one hits no later lease.
//   - The source is stopped only after a rehearsal of the pause.
//   - The last revision is read after the source has rejected a write.
//   - The source is reopened only if the cut did not commit, and no longer can. A failed cut undoes only its own stop.
//   - A stop stays if a prefix whose source keys it covers was opened by hand, or by a forced cut since the stop.
//   - Without the destination's answer, only the cut that made a stop undoes it, and only until shortly after its deadline.
//
// Start with adopter.go. session.go has the guarded writes, copy.go the step, page.go the reads, history.go and
// recheck.go the checks for a restored source, order.go the writes in order, cut.go the cut, and
// reopen.go the rule for undoing its stop.
package adopt
