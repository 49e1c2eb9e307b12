package pipeline

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/overlay"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/participant"
	"github.com/pontoon-kv/pontoon/rangegroup/request"
	"google.golang.org/protobuf/proto"
)

// Proposal is one request on its way through the pipeline.
type Proposal struct {
	Op         proto.Message
	Kind       *request.Kind  // of Op; nil: the request is unknown
	Generation ids.Generation // of the range, as the sender knows it
	Size       int            // what it counts against the limits of a replica's inbox
	Arrived    time.Time
	Remote     bool // another node waits for the answer
	// Auth is the version of users and roles by which the request was permitted; exchange.Internal if it
	// needs no permission.
	Auth uint64
	Done func(proto.Message, error)
	// Context, if set, ends when the client has gone. It carries the request's leaseowner.Pins.
	Context context.Context
	// Timeout, if positive, is how long after Arrived the client of another node gives up.
	Timeout time.Duration

	carried  *carried             // nil unless its keys are read off the worker
	request  *participant.Request // nil until waitable is called
	internal bool                 // the pipeline made it, so no client waits for it
}

// NewProposal returns the proposal of a request that has just arrived.
func (d *Deps) NewProposal(op proto.Message, gen ids.Generation, remote bool, done func(proto.Message, error)) *Proposal {
	return &Proposal{
		Op: op, Kind: request.For(op), Generation: gen, Size: proto.Size(op) + 64, Arrived: d.Now(), Remote: remote, Done: done,
		Auth: exchange.Internal,
	}
}

// abandoned reports whether nobody waits for the response any more.
func (p *Proposal) abandoned(now time.Time) bool {
	age := now.Sub(p.Arrived)
	return age > proposalAgeMax || p.Timeout > 0 && age > p.Timeout || p.Context != nil && p.Context.Err() != nil
}

// Confirmation is a reader's request for a claim.
type Confirmation struct {
	Generation ids.Generation // of the range, as the reader knows it
	Remote     bool           // the claim will be used at another node's replica
	Unproven   bool           // the reader proves the claim itself, or only needs to know what is final
	// TakesCommit is set if that replica gets the claim itself, and so Claim.CommittedTerm.
	TakesCommit bool
	Done        func(Claim, error)
}

// Exchanged is a sequencer's answer on its way back to the worker.
type Exchanged struct {
	Term    uint64
	batch   *batch          // exactly one of these three is set: the batch that gets the revisions,
	waiters []*Confirmation // the readers that get a claim,
	fresh   *Pipeline       // or the pipeline whose undecided request needs the current revision
	answer  Answer
	reached ids.Revision // Pipeline.HighWater when the exchange was requested
}

// Fail refuses the readers that would have been confirmed. The requests of a batch are answered when their
// pipeline is stopped.
func (a *Exchanged) Fail(err error) {
	for _, c := range a.waiters {
		c.Done(Claim{}, err)
	}
}

// writesMax bounds the bytes that one request writes. An entry has to fit into one message between nodes
// (transport.MaxPayload), and also holds other requests and the index of leases. A larger entry would never
// reach the followers, and neither would the entries behind it.
const writesMax = 4 << 20

// putBytesMax bounds the bytes that one put writes, which cannot be divided. The largest request that a node
// may allow is below it, but a key that is attached to a lease counts twice.
const putBytesMax = 13 << 20

// inBounds returns the result of a request, or eval.ErrManyWrites if that is too large for an entry or for an
// answer to another node.
func (p *Proposal) inBounds(result eval.Result, err error) (eval.Result, error) {
	if err == nil && (eval.WritesSize(result.Writes) > writesMax || p.Remote && proto.Size(result.Response) > overlay.ResponseBytesMax) {
		return eval.Result{}, eval.ErrManyWrites
	}
	return result, err
}
