// Package storage has the storage engine of a node. It is the only package that uses Pebble.
//
// One engine holds all replicas of the node. For each replica it stores the Raft log, the hard state and the
// replicated data of the range. User keys are stored as versions by revision. The package also makes and
// ingests snapshots of a range, and removes old versions. It knows nothing of leaders, requests or the
// network.
//
//	Raft appends ──► Batch.Append ──────┐
//	                                    ├──► Commit ──► one WAL ──► memtables ──► tables
//	applied entries ─► Batch.ApplyWrites┘                                │
//	                                                                     ▼
//	reads ◄── View ◄─────────────────────────────────────────── a pinned state
//	snapshots ◄── Export.Send          Import.Finish ──► tables that replace a range in one step
//
// # What the caller has to do, for each range
//
//  1. Append entries in a synced batch before any node or client is told that they are stable.
//  2. Apply an entry only after it is stable here. One unsynced batch has all effects of the entry and the
//     new Applied. The WAL keeps the order, so after a crash Applied is never ahead of the log.
//  3. Truncate the log only up to an index that an earlier batch has applied.
//  4. Make a compaction floor part of Applied before you call GC with it.
//  5. Write nothing to a range while it is imported or removed.
//
// # Goroutines and virtual time
//
// The engine has background goroutines only while it has work for them (jobs.go). Close waits for these and
// for Pebble's.
//
// The engine works in a testing/synctest bubble if it is opened and closed there. Its file system must then
// never sleep during a call. Pebble holds mutexes during some calls, and virtual time stands still while a
// goroutine waits for a mutex.
//
// # Where to start reading
//
//	layout.go     the keys of the engine; version.go: the record of a version
//	batch.go      Batch: all writes; writeset.go: the effects of an entry
//	view.go       View: all reads of replicated data; scan.go: scans at a revision
//	keyindex.go   the cache that lets scans skip deleted keys; keyindex_upkeep.go fills and evicts it
//	uncached.go   how large scans avoid filling the block cache
//	blobs.go      value separation: large values in files of their own
//	state.go      Engine.Ranges: what a node finds at its start, and the rules that it checks
//	export.go     snapshots and their hashes; import.go receives them
//	load.go       the first data of a new engine, for many ranges at once
//	collect.go    removal of old versions; spandelete.go: deletion of whole spans
//	reclaim.go    the job that frees their space; garbage.go finds it, and rewrite.go frees it
//	space.go      the free space of the disk; deletion.go: the part of it that deleting the data needs
//	open.go       how an engine is opened and closed; options.go: Pebble's options, with reasons
//	failure.go    how an engine fails; disk.go: the file system that Pebble sees
//	read_error.go tables that cannot be read; damage.go: the repair of corrupt blocks
//	verify.go     the checks before Pebble opens a directory; checksums.go: what they compare with
//
// # This folder
//
//	kvevent      the events of a range's history
//	lineage      links a version to its predecessor
//	rangestats   a replica's counts and sizes
//	storagetest  a file system that can lose power, for tests
//
// It may import internal and proto.
package storage
