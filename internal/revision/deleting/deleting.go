// Package deleting describes the claim of a range that is applying large deletions. Such a deletion is committed, but
// takes many log entries. Until the last one, the range as a whole is final only below the deletion's revision, while
// its other keys move on.
package deleting

import "github.com/pontoon-kv/pontoon/proto/ids"

// Lock is a span in which a deletion may still write, at a revision above Final.
type Lock struct {
	Span  ids.Span
	Final ids.Revision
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

// Gap returns the widest part of outer that contains inner and overlaps no lock. It returns false if there is none.
func Gap(locks []Lock, inner, outer ids.Span) (ids.Span, bool) {
	for _, l := range locks {
		switch {
		case !l.Span.Overlaps(outer):
		case l.Span.Overlaps(inner):
			return ids.Span{}, false
		case string(l.Span.End) <= string(inner.Start):
			outer.Start = l.Span.End
		default:
			outer.End = l.Span.Start
		}
	}
	return outer, true
}
