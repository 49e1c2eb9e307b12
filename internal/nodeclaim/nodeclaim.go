// Package nodeclaim lets one claim cover all ranges that a node leads, so that idle ranges cost nothing per
// claim. CockroachDB's closed-timestamp side transport has the same purpose.
//
// The leaders' node keeps a Table. A range is idle there while it has no request in progress and no lock, so
// any revision that it writes later comes from a later exchange with the sequencer. A Claim has the current
// revision of one exchange, and lists only the ranges that have changed since the caller's Cursor.
package nodeclaim

import "github.com/pontoon-kv/pontoon/proto/ids"

// Cursor says how much of a node's table a caller has seen. The zero value has seen nothing.
type Cursor struct {
	// Table changes whenever the changes since earlier cursors cannot be listed.
	Table   uint64
	Version uint64
}

// State says how a Claim covers a range. The values are sent between nodes.
type State uint32

const (
	// Uncovered ranges need claims of their own, or are not led by the node any more.
	Uncovered State = iota
	// Busy ranges are covered by this claim only. The next claim lists them again.
	Busy
	// Idle ranges are covered by this claim, and by all later ones until one of those lists them.
	Idle
)

// Range is a range in a Claim. Unless it is Uncovered, all events in Span at or below the claim's revision are
// final, and a replica that has applied Index has them.
type Range struct {
	ID    ids.RangeID
	Span  ids.Span
	State State
	Index uint64
}

// Claim is a claim for the ranges that one node leads within a span.
type Claim struct {
	Revision ids.Revision
	// Changes has what changed between Since and Cursor, oldest first. If Since is zero, it has all ranges.
	Changes       []Range
	Since, Cursor Cursor
}

// Full reports whether the claim replaces everything that the caller knows of the node.
func (c *Claim) Full() bool { return c.Since == Cursor{} }

// Follows reports whether the claim brings a caller at the given cursor up to a newer state. Responses may
// arrive out of order, and the changes in an outdated one must not be applied.
func (c *Claim) Follows(at Cursor) bool {
	if c.Cursor.Table != at.Table {
		return c.Full()
	}
	return c.Since.Version <= at.Version && at.Version < c.Cursor.Version
}
