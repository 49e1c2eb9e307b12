// Package participant is a range leader's side of cross-range transactions, whose coordinators are in package txn.
// It also evaluates the requests that attach keys to a lease or revoke one, because they take the same locks.
//
// A step is one request of a transaction, such as Prepare, Commit or Resolve. Steps pass through the leader's
// pipeline like any other request, so each sees the effects of those ahead of it. The pipeline reports their progress:
//
//	Evaluate ──► Step.Number ──► Step.Write ──► Appended ──► Committed ──► Respond ──► Applied
//	    └──► Undo, if the batch is not appended
//
// Only the worker that runs the range may use a Participant.
package participant

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/leasestate"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/locktable"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// Participant holds the transactions, lock waiters and blocked readers of one leader.
type Participant struct {
	Deps
	// Holder is this leader as of its last successful exchange. The pipeline sets it.
	Holder exchange.Holder
	// Claimed is the greatest revision at which the pipeline has made a claim. The pipeline sets it.
	Claimed ids.Revision

	id ids.RangeID
	table
	settlers []*Settler
	serial   uint64    // orders the single-range requests that wait for locks
	quorumAt time.Time // see NoteQuorum
	checkAt  time.Time // when Tick next has work
	timerAt  time.Time // when the pending timer schedules the worker
}

// Deps is what a Participant uses.
type Deps struct {
	*leasestate.Deps
	Node       Node
	Leases     *leasestate.Attachments
	LeaseWaits *leasestate.Waits
	Metrics    *Metrics
	Deletions  *DeletionPacer
	Reads      Reads
}

// Reads are the range's reads that run off the worker.
type Reads interface {
	// Prepares returns the unevaluated Prepares of an attempt that have left the queue to read their keys. Later
	// requests may have overtaken them.
	Prepares(ids.Attempt) []*Request
	// Warm reads the first keys of some spans into the cache, and then calls done on the worker. It returns false if
	// there is no need.
	Warm(spans []ids.Span, keys int64, done func()) bool
}

// Node is what all participants of a node share.
type Node interface {
	// Current returns the greatest revision that the node has seen, and Floor the compaction revision.
	Current() ids.Revision
	Floor() ids.Revision
	// Transactions returns the node's transaction service, or nil if there is none.
	Transactions() Transactions
	// HasLeases reports whether the node has a lease service. Without one, no lease exists.
	HasLeases() bool
	Limits() Limits
	Logger() *zap.Logger
}

// Limits divide large deletions into log entries.
type Limits struct {
	DeletionPiece int64   // keys that the first entry deletes; later ones may grow
	DeletionPause float64 // the pause after each entry, as a multiple of the work that it took; 0: no pacing
	LeaseKeys     int     // keys of a lease that are locked individually
}

// Transactions is how a range leader informs the node's transaction service. The methods must not block. The
// same notice is repeated until its cause is gone.
type Transactions interface {
	// Blocked says that a request waits for a lock, or that a lock is past its deadline.
	Blocked(b Blocked)
	// Wound says that an older transaction waits for a lock of the attempt.
	Wound(a ids.Attempt)
	// Unforgotten says that an outcome has been kept for long: the coordinator that should spread it may be
	// gone.
	Unforgotten(o Unforgotten)
}

// Blocked is a lock that a request waits for, or that is past its deadline.
type Blocked struct {
	Range        ids.RangeID
	Attempt      ids.Attempt
	Anchor       []byte     // addressed key: its range has the outcome
	Participants []ids.Span // of the whole transaction
	Spans        []ids.Span // what is locked here
	// At, if positive, is a revision at which readers wait to read. They need not know the outcome: it is
	// enough that the transaction's revision will be greater than At (see RaiseCommitAfter).
	At ids.Revision
	// Expired says that the lock is past its deadline: this leader has seen it for 2 s. Age is for how long
	// this leader has seen it.
	Expired bool
	Age     time.Duration
}

// Unforgotten is an outcome that the range of its anchor still keeps.
type Unforgotten struct {
	Range        ids.RangeID
	Attempt      ids.Attempt
	Anchor       []byte
	Committed    bool
	Revision     ids.Revision
	Participants []ids.Span
	Age          time.Duration
	// Awaited is set if the outcome is not overdue, but a change of the range waits for it. The participants should then
	// stop delaying their Resolves.
	Awaited bool
}

// Metrics are shared by the participants of a node.
type Metrics struct {
	Prepared, Rejected, Unmet, LockWaits, Wounds prometheus.Counter
	LockAges                                     LockAges
}

// Request is a request that may have to wait for locks or leases.
type Request struct {
	leasestate.Request

	waiter    waiter
	waited    bool      // it has had to wait for locks, so waiter keeps its age
	since     time.Time // when it first had to wait
	woundedAt time.Time // when it last wounded the holders that block it
	yields    bool      // set on a Prepare that is to be rejected instead of waiting for locks
	aborted   bool      // set on a Prepare that the end of its attempt has overtaken, and by Step.Lapse
	drives    bool      // set on a Resolve that may drive a span deletion; another takes over if it is dropped
}

type waiter = locktable.Waiter[*Request]

// Waited reports whether the request has had to wait for locks. A nil Request has not.
func (r *Request) Waited() bool { return r != nil && r.waited }

// New returns a participant without transactions.
func New(id ids.RangeID, d Deps) *Participant {
	return &Participant{Deps: d, id: id, table: newTable()}
}

func (p *Participant) finish(r *Request, resp proto.Message, err error) {
	p.Queue.Finish(&r.Request, resp, err)
}

func (p *Participant) span() ids.Span { return p.Worker.Descriptor().Span }

// Dropped cleans up after a request that was taken out of the queue and rejected without being evaluated.
func (p *Participant) Dropped(r *Request) {
	if r == nil {
		return
	}
	if r.drives {
		p.replaceDriver(r)
	}
	p.LeaseWaits.Dequeued(&r.Request)
	if r.waited {
		p.locks.Wake()
	}
}

// Postponed lets other waiters have the locks that were granted to a request, which has to read its keys first.
func (p *Participant) Postponed(r *Request) {
	if r.Waited() {
		p.locks.Wake()
	}
}

// Stop rejects all requests that wait for locks, deletions, leases or outcomes.
func (p *Participant) Stop(why error) {
	for _, w := range p.locks.Waiters() {
		p.finish(w.Request, nil, why)
	}
	for _, h := range p.prepared {
		p.finishDeletion(h, nil, why)
	}
	p.LeaseWaits.Abandon(why)
	for _, s := range p.settlers {
		s.done = true
		p.finish(s.request, nil, why)
	}
}

// CheckCost estimates the work of Check.
func (p *Participant) CheckCost() int { return p.locks.CheckCost(len(p.prepared)) }

// Check verifies the lock table against the prepared transactions. granted is true if the queue holds a request that
// has waited for locks.
func (p *Participant) Check(granted bool) error {
	var holders []*locktable.Party
	for _, h := range p.prepared {
		holders = append(holders, &h.Party)
	}
	return p.locks.Check(holders, granted)
}
