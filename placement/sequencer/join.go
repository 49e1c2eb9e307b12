package sequencer

import "github.com/pontoon-kv/pontoon/internal/revision/exchange"

// Range leaders use these names too, so package exchange declares and documents them.
type (
	// Join is a range leader's request in an exchange.
	Join = exchange.Join
	// Result is the response to one Join.
	Result = exchange.Result
	// ProofMode says when a Join gets its result if the sequencer's response is unproven.
	ProofMode = exchange.ProofMode
)

// The proof modes.
const (
	AwaitProof    = exchange.AwaitProof
	ParallelProof = exchange.ParallelProof
	NoProof       = exchange.NoProof
)

// Internal is the Join.Auth of work that needs no client's permission.
const Internal = exchange.Internal

// The errors with which a range leader's request (Join) can fail.
var (
	ErrNeedProof   = exchange.ErrNeedProof
	ErrSuperseded  = exchange.ErrSuperseded
	ErrBehind      = exchange.ErrBehind
	ErrAuthOld     = exchange.ErrAuthOld
	ErrSessionLost = exchange.ErrSessionLost
	ErrNoSequencer = exchange.ErrNoSequencer
	ErrClosed      = exchange.ErrClosed
)
