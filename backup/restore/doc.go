// Package restore fills the data directory of a new node with a history that was kept elsewhere, such as in a
// snapshot file of etcd. Every node of the new cluster does that for itself, with the same source, and comes
// to the same result. So the cluster begins with the data, and no node sends any to another.
//
//	Source ──versions in any order──► sorter ──┐
//	                                           ├─by key─► filter ──► ranges ──► storage.Load ──► new engine
//	Indexed source ────────────────────────────┘          what the   cuts, the
//	                                                      floor      index of
//	                                                      hides      leases
//
// If the cluster has more nodes than replicas, the ranges are laid out first and divided into shares, and a
// node sorts and writes only its own. The layout comes from the extents of an Indexed source, or from a sample.
//
// # Rules
//
//   - What is written is a function of the source, Options.Splits and Options.Shares. Nothing is random and
//     nothing depends on the time, or replicas would differ. That includes the incarnations of leases.
//   - Versions that are hidden by the compaction floor are left out, whether or not etcd had removed them.
//   - The revision of the new cluster is not below the floor, even if no version is left there.
//   - The record of a lease covers every range with keys of it, also on a node that lacks those ranges.
//   - The new engine counts only when all of it is durable; see storage.Load.
//
// # Where to start reading
//
// Run in restore.go has the steps, and feed.go decides what a node reads. layout.go makes the shares, sort.go is
// the external sort, ranges.go makes ranges of sorted versions, and leases.go writes what belongs to leases.
// etcd.go is the source that reads etcd's files.
package restore
