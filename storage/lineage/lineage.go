// Package lineage links a version of a key to the one before it, so that garbage collection can delete that one
// without reading it, and a count at a past revision can tell whether the key was live.
package lineage

import "github.com/pontoon-kv/pontoon/proto/ids"

// Link describes the predecessor of a version or tombstone. The zero Link means that it is unknown, which is always
// safe: it is then looked up.
type Link struct {
	Prev     ids.Revision // 0 if the version creates its key
	PrevSize uint32       // length of the predecessor's record
	// Unbroken is set if every version since the key's creation has a link. Otherwise the key may have a stray
	// version that no link leads to, and that would reappear if its tombstone were removed.
	Unbroken bool
}

// First returns the link of a version that creates its key.
func First() Link { return Link{Unbroken: true} }

// Known reports whether the link names the predecessor, or says that there is none.
func (l Link) Known() bool { return l != Link{} }

// Info is the lineage of a version.
type Info struct {
	Link
	// Size is the length of the version's own record. Only lookups of a key's latest version set it, so it is 0 for a
	// write in flight, whose revision may be provisional.
	Size uint32
}

// Next returns the link for the successor of a live version with revision mod.
func (i Info) Next(mod ids.Revision) Link {
	if i.Size == 0 {
		return Link{}
	}
	return Link{Prev: mod, PrevSize: i.Size, Unbroken: i.Unbroken}
}
