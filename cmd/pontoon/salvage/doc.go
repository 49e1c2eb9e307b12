// Package salvage saves the data in any set of data directories of one cluster to a snapshot file.
//
// It copies the directories, picks the most up-to-date replica of each range, and makes it the range's only
// voter. It then runs nodes on the copies, connected in memory and with a new placement group, so that
// undecided transactions are resolved and the cluster can be read as usual:
//
//	directories ─► copies ─► log tails replayed ─► Survey ─► ranges rebuilt ─► nodes ─► snapshot file
//
// That would give a state that never existed if ranges lag differently, or if the directories are from different moments
// (moments.go), such as volume snapshots. The keys are then rewound, to the newest revision up to which some directory
// provably has all writes of each key:
//
//	proofs (proofs.go) ─► later whole revisions (advance.go) ─► one revision (rewind.go) ─► read from the copies (past.go)
//
// Directories from both sides of a forked history are refused, because only the operator can choose one. The exception is
// a side that has all writes of the other. Writes are all changes to keys, users, roles and tenants:
//
//	what each directory has (history.go, users.go) ─► sides (forks.go, restored.go, compacted.go) ─► a complete side (complete.go)
//
// The directories themselves are never written to. Start with Save in salvage.go. copy.go makes the copies,
// survey.go reports what each range lacks, and rebuild.go changes the copies.
package salvage
