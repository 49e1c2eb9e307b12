// Package kvevent has the events of a range's history: what a replica reports when it applies entries, and
// what watchers, snapshots and hashes read of the past. Package rangegroup makes them, and package watch
// sends them to clients.
package kvevent

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Event is one version of a key. All that get it share it, so it is never modified.
type Event struct {
	Key       []byte // addressed
	Rev       ids.Revision
	Create    ids.Revision
	Version   int64
	Lease     int64
	Op        uint32 // order within the revision, over all ranges that the revision touched
	Tombstone bool
	Replaced  bool // the same revision has a later version of the key
	Value     []byte
	// Prev is the key's newest version below Rev, or a tombstone if the key did not exist then. nil means that
	// it was not supplied, which says nothing about the key.
	Prev *Event
}

// Batch is what a range applied in one step.
//
// Events are sorted by (Rev, Op). Revisions rise from batch to batch, with one exception: a transaction over
// several ranges may be resolved after later writes of other keys. Its revision is above Resolved of all
// earlier batches.
type Batch struct {
	// Index is the position in the range's log after this batch. Entries without events need no batch each.
	// But a new position has to be delivered without delay, because a claim counts only when its index was
	// delivered.
	Index  uint64
	Events []*Event
	// Resolved is a final revision. Every event of the range at or below it has come: in this batch, in an
	// earlier one, or in what a read of history as of the subscription's index returns. 0 says nothing.
	Resolved ids.Revision
}

// CompactedError says that a part of the history that was asked for is physically gone. From revision Floor
// on, it is complete.
type CompactedError struct {
	Range ids.RangeID // 0: unknown
	Floor ids.Revision
}

func (e *CompactedError) Error() string {
	if e.Range == 0 {
		return fmt.Sprintf("history is compacted up to revision %d", e.Floor)
	}
	return fmt.Sprintf("range %d: history is gone below revision %d", e.Range, e.Floor)
}
