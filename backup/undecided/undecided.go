// Package undecided lets a backup read around the locks of transactions whose outcome is unavailable.
package undecided

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Error says that a range is final at a revision, except in a span that transactions may still write.
type Error struct {
	Span  ids.Span
	Index uint64 // a replica that has applied this log index has all other versions
}

func (e *Error) Error() string { return fmt.Sprintf("transactions have locked keys in %v", e.Span) }
