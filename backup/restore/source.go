package restore

import (
	"context"
	"fmt"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// Source is a history to restore.
type Source interface {
	// Header describes the history. It is the same on every node.
	Header() Header
	// Versions calls fn for each version, in any order. The version is valid only during the call. An error
	// of fn ends the call. With Options.Shares, it is called twice.
	Versions(ctx context.Context, fn func(*Version) error) error
}

// Indexed is a Source that can describe its keys without reading them, and read a part of them. All nodes must
// get the same results from it.
type Indexed interface {
	Source
	// Extents divides all keys into spans that are cheap to read separately, in key order. One starts at each of
	// splits, which are user keys.
	Extents(splits [][]byte) []Extent
	// Attachments calls fn for each lease that may have keys, with spans that cover at least those keys. If it
	// cannot tell, it returns false without calling fn.
	Attachments(fn func(lease int64, span ids.Span)) (known bool)
	// Read calls fn for the versions in a span, in key order, each key's newest version first. It may omit those
	// that the floor hides. Temporary files go to tempDir; "" is the system's directory. The versions are
	// verified only when Read has returned nil.
	Read(ctx context.Context, span ids.Span, tempDir string, fn func(*Version) error) error
}

// Extent estimates the size of the keys from Start up to the start of the next extent.
type Extent struct {
	Start []byte // an addressed key
	Bytes int64  // size of the restored data
	Read  int64  // bytes of keys and values that are read to restore it
	Space int64  // disk space needed, including temporary files
}

// Header describes a history.
type Header struct {
	// ID identifies the history, including any changes that the restore makes to it. Two sources with the same ID have
	// the same header and versions.
	ID [32]byte
	// Revision is that of the restored cluster; its first write gets the next one. Floor is the compaction
	// floor; 0: nothing was compacted. Floor is never above Revision.
	Revision, Floor ids.Revision
	// JumpPast, unless it is 0, is the highest revision that the source knows. The cluster then jumps past it and compacts
	// before it serves (see package jump). It is the one field that can differ between nodes, so ID does not cover it.
	JumpPast ids.Revision `json:",omitempty"`
	Leases   []Lease      // in any order
	Auth     etcdfile.Auth
	// OrphanTTL is the time to live of a lease that a live key names and that Leases lacks. 0: there is no such
	// lease, and the key never expires.
	OrphanTTL int64 `json:",omitempty"`
	// Settings are cluster settings, such as quotas, by name.
	Settings map[string][]byte
	// Bytes is about how much data the versions are. It is used for progress, and to see whether the disk is
	// large enough.
	Bytes int64
}

// AppendCatalog appends the floors and settings to the input of an ID. Pontoon 0.8.0 ignores both in a snapshot file, and
// must not form a cluster with nodes that have restored them.
func (h *Header) AppendCatalog(id []byte) []byte {
	if len(h.Auth.Floors)+len(h.Settings) == 0 {
		return id
	}
	return fmt.Appendf(id, " %x %q", h.Auth.Floors, h.Settings) // fmt sorts the keys
}

// Lease is a lease with its time to live in seconds.
type Lease struct {
	ID, TTL int64
	Owner   leaseowner.Owner `json:",omitzero"`
}

// String is hashed into Header.ID, on which nodes of different releases must agree. Without an owner, it is as in 0.4.0.
func (l Lease) String() string {
	if l.Owner == (leaseowner.Owner{}) {
		return fmt.Sprintf("{%d %d}", l.ID, l.TTL)
	}
	return fmt.Sprintf("{%d %d %q %q}", l.ID, l.TTL, l.Owner.User, l.Owner.Namespace)
}

// Version is a version of a key. Key is etcd's, without the leading keyspace byte.
type Version struct {
	Key []byte
	storage.Version
}
