package restore

import (
	"context"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// Source is a history to restore.
type Source interface {
	// Header describes the history. It is the same on every node.
	Header() Header
	// Versions calls fn for each version, in any order. The version is valid only during the call. An error
	// of fn ends the call.
	Versions(ctx context.Context, fn func(*Version) error) error
}

// Header describes a history.
type Header struct {
	// ID names the history and everything that was asked to be changed in it. Two sources with the same id
	// have the same header and versions.
	ID [32]byte
	// Revision is that of the restored cluster; its first write gets the next one. Floor is the compaction
	// floor; 0: nothing was compacted. Floor is never above Revision.
	Revision, Floor ids.Revision
	Leases          []Lease // in any order
	Auth            etcdfile.Auth
	// Settings are cluster settings, such as quotas, by name.
	Settings map[string][]byte
	// Bytes is about how much data the versions are. It is used for progress, and to see whether the disk is
	// large enough.
	Bytes int64
}

// Lease is a lease with its time to live in seconds.
type Lease struct{ ID, TTL int64 }

// Version is a version of a key. Key is etcd's, without the space byte.
type Version struct {
	Key []byte
	storage.Version
}
