package leasestate

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// Request is a request that can leave the leader's queue to wait, and return to it later.
type Request struct {
	Op      proto.Message
	Arrived time.Time
	Handle  any // the queue's own record of the request

	left         int            // registrations that it waits for
	absent       map[int64]bool // leases that do not exist, according to a lookup that began after it arrived
	failed       bool           // it was rejected while waiting
	registration *registration  // of an AttachRequest: the registration that it completes
}

// Absent reports whether a lease is known not to exist for this request.
func (r *Request) Absent(lease int64) bool { return r.absent[lease] }

func (r *Request) noteAbsent(lease int64) {
	if r.absent == nil {
		r.absent = map[int64]bool{}
	}
	r.absent[lease] = true
}

// IsPrepare reports whether the request is a transaction's Prepare.
func (r *Request) IsPrepare() bool {
	_, ok := r.Op.(*pontoonpb.PrepareRequest)
	return ok
}

// Queue holds the requests that a leader has yet to evaluate.
type Queue interface {
	// Push returns a request to the end of the queue.
	Push(*Request)
	// PushInternal adds a request that has no client.
	PushInternal(op proto.Message) *Request
	// Contains reports whether a request is in the queue.
	Contains(*Request) bool
	// Finish responds to a request that is not in the queue.
	Finish(r *Request, resp proto.Message, err error)
}

// Worker is the goroutine that runs the leader's replica.
type Worker interface {
	Descriptor() *ids.Descriptor
	// Paused reports whether a split, a merge or a leader transfer is holding up requests.
	Paused() bool
	// Post runs f on the worker, unless the leader has stopped by then. Any goroutine may call it.
	Post(f func())
	// Turn schedules the worker after a delay.
	Turn(after time.Duration)
}

// Clock is the node's time.
type Clock interface {
	Now() time.Time
	// Monotonic returns a time that never goes back.
	Monotonic() time.Duration
	// After calls f once after d, on any goroutine, unless the node stops.
	After(d time.Duration, f func())
}

// Service is the node's lease service. Its methods do not block.
type Service interface {
	// Register adds a span to a lease's record. done is called exactly once, on any goroutine.
	Register(lease int64, span ids.Span, done func(state pontoonpb.LeaseState, incarnation uint64, err error))
	// RetryPause is the base of the backoff between calls of Register.
	RetryPause() time.Duration
	// Cover returns the span to register for some keys.
	Cover(keys ids.Span) ids.Span
	// Expired reports a lease that has to be revoked, repeatedly until its record is gone.
	Expired(r ids.RangeID, lease int64, incarnation uint64, owner leaseowner.Owner)
	// Quota returns a user's lease quota, or 0 if it has none, and how many leases it has outside a span of records.
	Quota(user string, span ids.Span) (limit, elsewhere int64)
	// CheckpointInterval returns the time between checkpoints of a lease, or 0 for none. It does not change.
	CheckpointInterval() time.Duration
	// HandOver sends each request to the range of its first lease.
	HandOver([]*pontoonpb.LeaseTimersRequest)
}

// Deps is what the lease tables of one leader use.
type Deps struct {
	Queue   Queue
	Worker  Worker
	Clock   Clock
	Service Service
}
