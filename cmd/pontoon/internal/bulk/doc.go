// Package bulk reads and writes many keys through the etcd API, in bounded memory and with the caller's permissions.
// pontoon keys and the restore of a prefix share it.
//
// A Scan streams the keys of a span. A write has three phases. Compare or PlanRemoval finds the changes, and stores them
// in a temporary file. Changes.Check asks whether the cluster would accept them. Changes.Apply then makes them in many
// small transactions, so a write is not atomic.
//
// # Concurrent writers
//
// A write has a base revision. Keys that were modified after it are conflicts, and stay as they are. The comparison
// leaves out those that it sees, and each transaction requires that its keys are still as they were compared. So the
// comparison need not read a single revision, a transaction may be sent twice, and an interrupted write resumes by
// comparing again with the same base.
//
// An absent key has no revision, so no transaction can require that it was not deleted. A write that creates keys
// therefore watches the deletions after its base. The watch catches up before the first transaction, before one is
// repeated, and after the last. A key can still be created just after its deletion. It is then reported as Revived.
//
// # Order
//
// Queues rank keys by revision. With Options.Ordered, one writer puts the keys in the order of their revisions in the
// source. Only keys that shared a revision there share a transaction, because a sort by revision leaves the order of
// ties unspecified, as in etcd. All other changes are divided among the leaders of their ranges.
package bulk
