package router

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/batching"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
)

// Reads reach a node in batches. A reader only joins a batch that has not been sent yet. So the leader makes the claim
// after the read started, which is what makes reads linearizable.

var errClosed = batching.ErrClosed

type (
	claimsBatch = batching.Batch[ids.NodeID, batch]
	getsBatch   = batching.Batch[getsKey, batch]
)

// batch is the content of one call: requests for claims, or gets for the other node to serve.
type batch struct {
	// Guarded by the queue until the batch is sent, then fixed.
	items []confirmItem
	index map[confirmItem]int
	gets  []*Get
	calls getItems // instead of items
	// diverted has ConfirmItem.Reads for a prefix of the items.
	diverted []uint32
	// relayed is set if a claim's index may go on to a follower on another node, which then needs the leader's announcement.
	relayed bool

	// Set by the call. They must not be read if the batch has failed.
	proof  *vouch.Proof // started after all readers had joined; if nil, the leader obtains the proof
	claims []rangegroup.Claim
	errs   []error
	reply  getsReply

	// Set for its gets when it has ended.
	ended time.Time
	err   error
}

// add returns the index of an item in a batch. Equal items share one index.
func (b *batch) add(it confirmItem) int {
	const few = 8
	if b.index == nil {
		if i := slices.Index(b.items, it); i >= 0 {
			return i
		}
		if len(b.items) >= few {
			b.index = make(map[confirmItem]int, 4*few)
			for i, o := range b.items {
				b.index[o] = i
			}
		}
	}
	if i, ok := b.index[it]; ok {
		return i
	}
	b.items = append(b.items, it)
	if b.index != nil {
		b.index[it] = len(b.items) - 1
	}
	return len(b.items) - 1
}

// countDiverted tells the leader of an item about a read that a follower serves in its place.
func (b *batch) countDiverted(item int) {
	b.diverted = append(b.diverted, make([]uint32, len(b.items)-len(b.diverted))...)
	b.diverted[item]++
	b.relayed = true
}
