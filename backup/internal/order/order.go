// Package order has the rules that a sequence of versions must satisfy to be restored. The writers and the readers of
// snapshots and backups share them, so that no writer produces a file that a reader rejects.
//
// Errors name revisions but no keys, because they are stored unencrypted beside encrypted backups.
package order

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
)

// ErrOutOfOrder says that a version is repeated, or comes too late.
var ErrOutOfOrder = errors.New("the versions are out of order")

// Compare orders versions by key, and those of a key from new to old. A transaction can write a key several times, so
// only the ordinal tells such versions from a repeated one.
func Compare(a, b *kvevent.Event) int {
	return cmp.Or(bytes.Compare(a.Key, b.Key), cmp.Compare(b.Rev, a.Rev), cmp.Compare(b.Op, a.Op))
}

// validCreate reports whether the storage engine can hold a put with these revisions.
func validCreate(revision, create ids.Revision) bool { return create > 0 && create <= revision }

// ValidRecord reports whether a snapshot file may have a put with these revisions and this version number.
func ValidRecord(revision, create ids.Revision, version int64) bool {
	return validCreate(revision, create) && version > 0
}

// Checker checks a sequence of versions of the keys in Span, with revisions in (From, To].
type Checker struct {
	Span     ids.Span
	From, To ids.Revision

	last *kvevent.Event
}

// Passed reports whether the sequence has reached the place of a version.
func (c *Checker) Passed(ev *kvevent.Event) bool {
	return c.last != nil && Compare(ev, c.last) <= 0
}

// Add appends a version to the sequence, or returns the rule that it breaks. It keeps ev.
func (c *Checker) Add(ev *kvevent.Event) error {
	switch {
	case c.Passed(ev):
		return fmt.Errorf("%w at revision %d", ErrOutOfOrder, ev.Rev)
	case !c.Span.Contains(ev.Key):
		return fmt.Errorf("the key at revision %d is outside the expected span", ev.Rev)
	case ev.Rev <= c.From || ev.Rev > c.To:
		return fmt.Errorf("invalid revision %d: expected %d to %d", ev.Rev, c.From+1, c.To)
	case !ev.Tombstone && !validCreate(ev.Rev, ev.Create):
		return fmt.Errorf("invalid create revision %d at revision %d", ev.Create, ev.Rev)
	}
	c.last = ev
	return nil
}
