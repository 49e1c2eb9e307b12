// Package reconcile makes a node's replicas converge with the range directory, whichever messages were lost.
//
// Each pass sends the placement group a digest of the local descriptors. If the directory's digest for the node is the
// same, that is all, and no replica wakes. Otherwise the response lists the node's ranges, and the pass looks up
// the descriptors of those that differ:
//
//	the directory has                         the local replica
//	a range that absorbed the replica's       is deleted, unless its neighbor here has yet to apply the merge
//	a descriptor without the replica          is deleted, unless its own descriptor is newer
//	a newer descriptor with the replica       wakes, and learns that the last replica change is committed
//	an older descriptor, or none              stays: the range's leader updates the directory
//	a voter that the node lacks               is reported as missing
//
// Only a committed descriptor can prove a removal, and replica IDs are never reused. So a stale response can delay a
// deletion, but not cause one. A recovery can undo a committed merge, so frozen replicas stay until it has finished.
//
// A replica of the placement group also waits until a quorum of the remaining voters has confirmed its removal.
// Those voters could not ask the directory for a commit that they missed, because they are the directory.
//
// Stopped and missing replicas go into the node's reports, and the placement leader replaces them.
package reconcile
