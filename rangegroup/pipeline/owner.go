package pipeline

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/protobuf/proto"
)

// Owner is the replica that a pipeline belongs to. Post, Deliver and Turn may be called from any goroutine.
// The worker that runs the replica calls the others.
type Owner interface {
	Descriptor() *ids.Descriptor
	// Applied returns the greatest index of the log that the replica has applied.
	Applied() uint64
	// AppliedAuthFence returns the greatest fence of users and roles in the entries that it has applied.
	AppliedAuthFence() uint64
	// Gate says what the pipeline may do now.
	Gate() Gate

	// Propose appends an entry to the log and returns its index.
	Propose(data []byte) (index uint64, err error)
	// CanVouch reports whether a follower's vouch alone would complete a proof.
	CanVouch(*vouch.Proof) bool
	// ProposeEarly is Propose for an entry whose proof is in flight. If the proof fails, the term ends.
	ProposeEarly(data []byte, proof *vouch.Proof) (index uint64, err error)
	// ReadIndex asks a majority whether this replica leads. Pipeline.ReadDone gets the answer.
	ReadIndex(ctx string) error
	// TellCommit makes the followers hear at once when the entry at index is committed.
	TellCommit(index uint64)
	// Watched reports whether other nodes want to hear of every commit at once.
	Watched() bool
	// Subscribed reports whether any replica of the range has watchers.
	Subscribed() bool

	// NoteClaim records a claim for reads at this replica.
	NoteClaim(c Claim)
	// Finish answers a request, once.
	Finish(p *Proposal, resp proto.Message, err error)
	// Served counts a request that has passed the pipeline.
	Served(p *Proposal)
	// Superseded says that a newer leader has registered. The owner stops the pipeline before it returns.
	Superseded()
	// NotLeader returns the error for requests that need another leader, with a hint where it is.
	NotLeader() error
	// WrongRange returns the error for requests whose sender knows an outdated range.
	WrongRange() error

	// Post runs f on the worker, unless the replica is closed.
	Post(f func())
	// Deliver brings an answer of the sequencer to the pipeline of its term, on the worker.
	Deliver(a *Exchanged)
	// Turn makes the worker call Pipeline.Advance after some time.
	Turn(after time.Duration)
}

// Gate says how far a pipeline is open. The range, or its leadership, may be about to move.
type Gate uint8

const (
	// GateOpen lets everything pass.
	GateOpen Gate = iota
	// GateDraining refuses new locks. It evaluates requests until no transaction holds locks any more.
	GateDraining
	// GatePaused refuses new locks and evaluates nothing.
	GatePaused
	// GateClosed serves nothing at all: the keys may have another leader already.
	GateClosed
)
