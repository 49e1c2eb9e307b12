package deleting

import "github.com/pontoon-kv/pontoon/internal/threshold"

// pagedFrom exceeds the operations that a Txn may have by default, so ordinary events need no extra round trip.
var pagedFrom = threshold.New("deleting.pagedFrom", 256, 1)

// Paged reports whether an event belongs to a large deletion, whose previous versions are fetched in pages instead of
// traveling with the events. op is the event's ordinal within its revision, which shows that the revision is large even
// to a reader of a small part. Nodes that disagree on the result only do more work.
func Paged(tombstone bool, op uint32) bool { return tombstone && int(op) >= pagedFrom.Get() }
