package pipeline

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/participant"
)

// Join is a range leader's request to the sequencer, which travels in the node's next exchange. Answer is the response
// to it.
type (
	Join   = exchange.Join
	Answer = exchange.Result
)

// Sequencer is the part of the node's sequencer client that range leaders use. See placement for the protocol. A range
// relies only on the guarantees documented here.
type Sequencer interface {
	// Join adds j to an exchange that starts after this call. j.Done is called exactly once, possibly before
	// Join returns, possibly on another goroutine. It must not block.
	//
	// The Done calls of one node are made strictly in the order of exchanges. Within one answer, allocations (Want > 0)
	// come before confirmations (Want == 0). So a range that queues what Done brings sees its revisions in order. The
	// pipeline gets its responses before their proofs are complete: see unproven.go.
	Join(j Join)
	// Known returns the newest epoch that this node has learnt of. A proof of leadership counts for an epoch
	// only if it began after Known returned that epoch.
	Known() (epoch uint64)
	// Current is the greatest current revision that this node has seen in any response. All revisions issued later are
	// greater.
	Current() ids.Revision
	// Floor is the newest logical compaction floor F that this node has seen.
	Floor() ids.Revision
	// AuthBar is the oldest version of users and roles at which a request may have been authorized, as far as this node
	// knows. Requests with an older one must be authorized again.
	AuthBar() uint64
	// Pace returns the node's meter, or nil if it has none.
	Pace() *pace.Meter
}

// Claim is a guarantee by a range's leader: every event at or below Revision is final, on the span that the range had
// at Generation. A replica has all of these events once it has applied Index. CockroachDB calls this a closed
// timestamp.
type Claim struct {
	Revision   ids.Revision
	Index      uint64
	Generation ids.Generation
	Floor      ids.Revision // logical compaction floor F as of the claim
	Keep       ids.Revision // the least revision that a hold on history keeps as of the claim, or 0; not sent
	Fence      uint64       // the oldest valid version of users and roles when the claim was made
	At         time.Time    // when it was made or received here; zero if unknown; not sent
	// CommittedTerm is the term of the entry at Index if that entry is committed, and otherwise 0. A follower that gets
	// the claim can then apply the entry without a message from Raft.
	CommittedTerm uint64
	// Locked are the exclusive locks of undecided transactions that the claim does not cover. Within such a
	// span, only events at or below its Floor are final. A read at a greater revision that touches the span
	// has to send a Settle first.
	Locked []LockedSpan
	// Unproven is set if the sequencer's response was not proven. The claim then shows what is final, but newer
	// writes may have completed. Only a Confirmation that allows it gets such a claim.
	Unproven *vouch.Authority
}

// Safe returns the greatest revision at or below which every event on the whole span is final.
func (c *Claim) Safe() ids.Revision {
	r := c.Revision
	for i := range c.Locked {
		r = min(r, c.Locked[i].CommitAfter)
	}
	return r
}

// AtSafe returns the claim without Locked, at the revision that is safe for the whole span.
func (c Claim) AtSafe() Claim {
	c.Revision, c.Locked = c.Safe(), nil
	return c
}

// Package participant declares and documents what concerns transactions.
type (
	Transactions = participant.Transactions
	Blocked      = participant.Blocked
	Unforgotten  = participant.Unforgotten
	LockedSpan   = participant.LockedSpan
)

// Leases is the part of the node's lease service that range leaders use. The methods must not block.
type Leases interface {
	// Register asks the range that holds a lease's record to add a span to the record. done is called exactly
	// once, on any goroutine, perhaps before Register returns. After an error, the span may have been added
	// or not.
	Register(lease int64, span ids.Span, done func(state pontoonpb.LeaseState, incarnation uint64, err error))
	// Cover returns the span to register for keys that lie in a span. It has all of that.
	Cover(keys ids.Span) ids.Span
	// Expired says that a lease has expired, or that its revocation was begun and has not ended. The call is
	// repeated until the record is gone. r is the range that holds the record.
	Expired(r ids.RangeID, lease int64, incarnation uint64, owner leaseowner.Owner)
	// CheckpointInterval returns the time between checkpoints of a lease, or 0 for none. It does not change.
	CheckpointInterval() time.Duration
	// HandOver passes the remaining TTLs of leases to their next leader: it sends each request to the range of its
	// first lease.
	HandOver(requests []*pontoonpb.LeaseTimersRequest)
}
