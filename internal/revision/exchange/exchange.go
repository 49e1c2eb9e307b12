// Package exchange declares what a range leader asks of the sequencer, and what it gets back. It lies below both
// rangegroup and placement, so that neither imports the other. placement/sequencer implements the protocol.
package exchange

import (
	"errors"

	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Join is a range leader's request to the sequencer, for revisions or for a confirmation that no newer leader exists.
// It is so named because it joins those of the node's other ranges in one exchange. If Range is 0, the caller only
// needs Result.Current.
type Join struct {
	Range ids.RangeID
	Term  uint64
	// Want is the number of revisions requested. 0 requests only a confirmation.
	Want int
	// Local says that the revisions will be used only in this range, and so not by a cross-range transaction.
	Local bool
	// Holders must all still have their locks, or Done gets ErrLapsed.
	Holders []Holder
	// WantsActivity asks for Result.Activity.
	WantsActivity bool
	// Proven is the greatest epoch for which the leader has confirmed its term, by a ReadIndex that began after it
	// learned of the epoch. If the session has a newer epoch in which (Range, Term) is not registered, Done gets
	// ErrNeedProof.
	Proven uint64
	// Parent is the range from which this one was split, and ParentGeneration is the generation that it had
	// then. Both are zero once the parent is known to be registered above that generation. Generation is this
	// range's own.
	Parent           ids.RangeID
	ParentGeneration ids.Generation
	Generation       ids.Generation
	// Auth is the oldest version of users and roles that authorized any request behind this Join, or Internal.
	Auth uint64
	// Proof says whether Done waits for the proof of an unproven response.
	Proof ProofMode
	// Done is called exactly once, without any lock held.
	Done func(Result)
}

// Internal is the Join.Auth of work that needs no client's permission.
const Internal = ^uint64(0)

// ProofMode says when a Join gets its result if the sequencer's response is unproven.
type ProofMode uint8

const (
	// AwaitProof delivers the result once it is proven, in order with the other requests of this mode.
	AwaitProof ProofMode = iota
	// ParallelProof delivers the result at once, with a Result.Proof that may still be pending or have failed.
	ParallelProof
	// NoProof is like ParallelProof, but the proof is skipped unless another request in the exchange needs it.
	NoProof
)

// Result is the response to one Join.
//
// If Err is nil, no leader of the range with a higher term had registered when the sequencer read Current. So every
// revision that a newer leader will ever use is greater than Current. The revisions First … First+Want-1 belong to
// (Range, Term, Session): that leader appends them to the range's log in that session, or they are never used.
type Result struct {
	Err     error
	Session uint64 // rises with each session of this process
	Epoch   uint64 // of that session
	Current ids.Revision
	First   ids.Revision // 0 if no revision was requested
	Floor   ids.Revision // the compaction revision as of the exchange; -1 before the first compaction
	Keep    ids.Revision // the oldest revision that a backup or snapshot holds, as of the exchange; 0: none
	Fence   uint64       // the oldest version of users and roles that the sequencer accepted when it read Current
	// Proof is nil if the sequencer has proven that it was not deposed. Until that is proven, a later sequencer may
	// have issued greater revisions before the Join began. Revisions up to Current are final either way.
	Proof *vouch.Proof
	// Standings increases whenever the node learns that one of its registrations is superseded. So a registration that
	// was valid in one result is valid in all results with the same Session and Standings.
	Standings uint64
	// Activity is nil unless it was requested and the sequencer supports it. It is valid without the proof.
	Activity *nodeclaim.Activity
}

// The errors with which a range leader's request (Join) can fail. None of its revisions can be used afterwards.
var (
	// ErrNeedProof means that the leader's term is not proven for the sequencer's epoch. Prove it (ReadIndex), then
	// retry.
	ErrNeedProof = errors.New("leadership is not proven for the sequencer's epoch")
	// ErrSuperseded means that a leader of a higher term has registered. The caller's term is over, so it must stop
	// serving.
	ErrSuperseded = errors.New("a leader of a higher term has registered with the sequencer")
	// ErrBehind means that a range that was split off this one has registered. Apply the split, then retry at the
	// higher generation.
	ErrBehind = errors.New("a range split off this one has registered: join again at a newer generation")
	// ErrAuthOld means that a request was authorized with outdated users and roles. Authorize it again, then retry.
	ErrAuthOld = errors.New("authorized by outdated users and roles")
	// ErrSessionLost means that the session ended before the response arrived. The caller may retry.
	ErrSessionLost = errors.New("the session with the sequencer was lost")
	// ErrNoSequencer means that no sequencer was found in time, or that too many requests already wait for one. The
	// caller may retry later.
	ErrNoSequencer error = &ids.UnavailableError{
		Range:  ids.PlacementRange,
		Reason: "no sequencer is reachable",
	}
	// ErrCeiling means that the sequencer has to raise its ceiling first. An exchange waits for that instead.
	ErrCeiling = errors.New("the sequencer has reached its ceiling")
	// ErrClosed means that the client was closed.
	ErrClosed error = &ids.UnavailableError{
		Range:  ids.PlacementRange,
		Reason: "the sequencer client is closed",
	}
)
