// Package deleting describes the claim of a range with long-held locks: those of large deletions, which take many log
// entries, and those of transactions whose anchor is slow or has lost quorum. The range as a whole is final only below
// these locks, while its other keys move on.
package deleting

import (
	"math"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Cause says why a lock is held. It has no bearing on what is final.
type Cause uint8

const (
	// Deletion is a committed deletion that the range is applying.
	Deletion Cause = iota
	// SlowTxn is a transaction whose anchor has not responded in time.
	SlowTxn
	// RecentTxn is any other transaction. It will probably end soon.
	RecentTxn
)

// Lock is a span in which a transaction may still write, at a revision above Final.
type Lock struct {
	Span  ids.Span
	Final ids.Revision
	Cause Cause
}

// Claim says that all events up to Revision are final, except those under Locks.
type Claim struct {
	Revision ids.Revision
	Locks    []Lock
}

// Final returns the revision up to which all events in a span are final.
func (c *Claim) Final(span ids.Span) ids.Revision {
	final := c.Revision
	for _, l := range c.Locks {
		if l.Span.Overlaps(span) {
			final = min(final, l.Final)
		}
	}
	return final
}

// Gap returns the widest part of outer that contains inner, and that the locks hold back no further than they hold back
// inner. It returns false if that is all of outer.
func Gap(locks []Lock, inner, outer ids.Span) (_ ids.Span, narrower bool) {
	own := (&Claim{Revision: math.MaxInt64, Locks: locks}).Final(inner)
	for _, l := range locks {
		switch {
		case l.Final >= own || !l.Span.Overlaps(outer):
		case string(l.Span.End) <= string(inner.Start):
			outer.Start, narrower = l.Span.End, true
		default:
			outer.End, narrower = l.Span.Start, true
		}
	}
	return outer, narrower
}
