package storage

import (
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/lineage"
	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// Config configures Open.
type Config struct {
	// Dir is the engine's directory. Open creates it if it is missing.
	Dir string
	// FS is the file system; nil means the machine's.
	FS vfs.FS
	// CacheBytes bounds the block cache (default 256 MiB; the placement engine uses less). MemTableBytes
	// bounds one memtable (default 64 MiB), of which there are at most four. The key index takes up to a
	// sixteenth of CacheBytes in addition.
	//
	// Memtables are smaller on a small disk, and with a small QuotaBytes. The log has a file for each
	// memtable and keeps some for reuse. The content of memtables does not count as data yet.
	CacheBytes    int64
	MemTableBytes uint64
	// QuotaBytes is how much data the owner intends to store. 0 means no limit. The engine itself refuses
	// nothing, but it allows less garbage as the data nears the quota.
	QuotaBytes int64
	// KeepGarbage turns off the background work that frees disk space. It is for tools that open an engine briefly, or
	// whose files are hard links, so that rewriting them would only take more space.
	KeepGarbage bool
	// MaxCompactions bounds concurrent compactions. The default is 2 to 16, by processors and cache size.
	MaxCompactions int
	// OnFatal is called at most once, when the engine can no longer make writes durable. The cause is a
	// failed write or sync of the WAL or the manifest, or corruption that Damage does not cover. From then on every
	// Commit and every new View fails.
	//
	// OnFatal may be called with Pebble's locks held. So it must not block and must not call the engine. The
	// owner should close the engine.
	OnFatal func(error)
	// DiskFree, if set, returns the free and the total bytes of the disk, in place of FS.
	DiskFree func() (free, total uint64, err error)
	// SyncDelay is for simulations. It is called between the write and the sync of a durable commit, and
	// takes as long as a sync on a disk.
	SyncDelay  func()
	Logger     *zap.Logger
	Registerer prometheus.Registerer // nil: no metrics
	// Etcd has the metrics that all engines of a node share. nil: none.
	Etcd *EtcdMetrics
	// Name distinguishes the engines of one process in metrics and logs: "data", "placement".
	Name string

	loading bool // the directory stays marked as being created; see Load
}

// Applied says how far a replica's state machine has applied the log. It is written in the batch with the
// effects of the entries.
type Applied struct {
	Index, Term uint64
	// GCFloor is G, the physical compaction floor. Of the versions at or below it, only the last one of each
	// key is certain to exist.
	GCFloor ids.Revision
	// Collected is the floor up to which GC has removed old versions here. Versions between Collected and
	// GCFloor still have to be removed, also after a crash.
	Collected ids.Revision
	// MaxRevision is the greatest revision this replica has applied.
	MaxRevision ids.Revision
	// Mark is the newest applied revision that may take more than one log entry to apply: that of a transaction across
	// ranges, or of one in pieces. A recovery may keep the later revisions without looking at other ranges. Mark is at most
	// MaxRevision, and equal to it if nothing better is known.
	Mark ids.Revision
	// AuthFence is the newest version of users and roles that had taken access away when an applied entry was proposed.
	// A recovery must not combine the replica's newest keys with older users. It is 0 if nothing is known.
	AuthFence uint64
}

// RangeState is the complete state by range id from which a replica starts.
type RangeState struct {
	Descriptor *ids.Descriptor
	Replica    ids.ReplicaID // this node's
	ConfState  *raftpb.ConfState
	HardState  *raftpb.HardState // Commit is at least Applied.Index
	Applied    Applied
	// Truncated is the last deleted log entry, and Last the last existing one. If the log is empty, they have
	// the same index.
	Truncated EntryID
	Last      uint64
}

// EntryID names a log entry.
type EntryID struct{ Term, Index uint64 }

// Version is one stored version of a user key.
type Version struct {
	Mod     ids.Revision // of this version; part of the engine key
	Create  ids.Revision // 0 for a tombstone
	Version int64        // 0 for a tombstone
	Lease   int64
	// Op is the number of the operation within its revision (etcd's sub revision). Events are sorted by it.
	Op        uint32
	Tombstone bool
	// Replaced says that the same revision has a later version of the key. A transaction can delete a key
	// that it puts, and the reverse. Only the history has such versions, and no read of a revision.
	Replaced bool
	Value    []byte
	// Lineage saves lookups in garbage collection and counts. A write may have a link only if Format.Links allows it.
	Lineage lineage.Info
}

// ScanOptions are the options of a read. The zero value reads everything.
type ScanOptions struct {
	// Reverse scans backwards from the span's end.
	Reverse bool
	// WithoutValue leaves Version.Value nil, so that no value is copied.
	WithoutValue bool
	// RevisionsOnly defines only Mod, Create, Version and Lease, so that the separated value of a key's first version
	// is loaded only if it has a lease.
	RevisionsOnly bool
	// KeysOnly leaves the whole Version undefined, so that no record is loaded.
	KeysOnly bool
}
