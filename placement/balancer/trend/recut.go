package trend

import (
	"bytes"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Recut is the planner's last decision to replace the boundaries between some busy ranges.
type Recut struct {
	At time.Duration
	// IsCorrection is set for the second and last recut after a change in the number of nodes.
	IsCorrection bool
	// Keys are the new boundaries within Span, in order. They are nil once the recut is complete or was given up.
	Span ids.Span
	Keys [][]byte
}

// Covers reports whether the recut is under way, and includes a span.
func (r *Recut) Covers(span ids.Span) bool { return r.Keys != nil && r.Span.Covers(span) }

// KeysInside returns the keys at which a span could be split.
func KeysInside(span ids.Span, keys [][]byte) (inside [][]byte) {
	for _, key := range keys {
		if span.Contains(key) && !bytes.Equal(key, span.Start) {
			inside = append(inside, key)
		}
	}
	return inside
}
