// Package nodeclaim lets one claim cover all ranges that a node leads, so that idle ranges cost nothing per
// claim. CockroachDB's closed-timestamp side transport has the same purpose.
//
// The leaders' node keeps a Table. Each leader publishes there what it has applied, and a hold while it may still
// deliver events. A Claim has the node's newest revision below all holds, and lists only the ranges that have changed
// since the caller's Cursor. So it needs no turn of a range's worker, and under load no exchange of its own.
//
// The sequencer's Activity extends the claims of nodes that have written nothing, without asking them.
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
	_               // no longer sent
	// Covered ranges are covered by this claim, and by all later ones until one of those lists them.
	Covered
)

// Range is a range in a Claim. Unless it is Uncovered, all events in Span at or below the claim's revision are
// final, and a replica that has applied Index has them.
type Range struct {
	ID    ids.RangeID
	Span  ids.Span
	State State
	Index uint64
}

// Request asks a node for a Claim.
type Request struct {
	Span  ids.Span
	Since Cursor
	// Need is the revision that the claim should reach. It must have been allocated. 0: the current one.
	Need ids.Revision
	// Have is the revision of the claim at Since, if the node is unlikely to have written since; otherwise 0. It is
	// not sent to the node.
	Have ids.Revision
}

// Claim is a claim for the ranges that one node leads within a span.
type Claim struct {
	Revision ids.Revision
	// Changes has what changed between Since and Cursor, oldest first. If Since is zero, it has all ranges.
	Changes       []Range
	Since, Cursor Cursor
}

// Extends reports whether the claim only raises the revision of the claim at a cursor. See Activity.
func (c *Claim) Extends(at Cursor) bool { return c.Since == at && c.Cursor == at && at.Table != 0 }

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
