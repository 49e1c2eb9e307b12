// Package bulk reads and writes many keys through the etcd API, in bounded memory and with the caller's permissions.
// pontoon keys and the restore of a prefix share it.
//
// A Scan streams the keys of a span. A write has two phases. Compare or PlanRemoval finds the changes, and stores them
// in a temporary file. Changes.Apply then makes them in many small transactions, so a write is not atomic.
//
// # Concurrent writers
//
// A write has a base revision. Keys that were modified after it are conflicts, and stay as they are. The comparison
// leaves out those that it sees, and each transaction requires that its keys are still as they were compared. So the
// comparison need not read a single revision, a transaction may be sent twice, and an interrupted write resumes by
// comparing again with the same base.
//
// An absent key has no revision. A write may therefore create a key that another client has deleted after the base.
package bulk
