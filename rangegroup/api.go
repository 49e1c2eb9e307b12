package rangegroup

import (
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// These aliases export the types of package pipeline that the rest of the node needs.
type (
	Claim        = pipeline.Claim
	LockedSpan   = pipeline.LockedSpan
	Sequencer    = pipeline.Sequencer
	Join         = pipeline.Join
	Answer       = pipeline.Answer
	Transactions = pipeline.Transactions
	Blocked      = pipeline.Blocked
	Unforgotten  = pipeline.Unforgotten
	Leases       = pipeline.Leases
)

// largeAnswer is how an earlier release rejects a write whose response does not fit into a message.
const largeAnswer = "pontoon: the answer would be larger than what one node sends another; ask for less of what was there"

// ManyWrites reports whether an error of Host.Submit, here or on another node, says that a request of one
// range is too large for one step: see eval.ErrManyWrites. The request has had no effect. The steps of a
// transaction do the same in parts.
func ManyWrites(err error) bool {
	if status.Code(err) != codes.ResourceExhausted {
		return false
	}
	text := status.Convert(err).Message()
	return text == status.Convert(eval.ErrManyWrites).Message() || text == largeAnswer
}
