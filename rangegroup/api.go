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

// ManyWrites reports whether an error of Host.Submit, here or on another node, says that a request of one
// range is too large for one step: see eval.ErrManyWrites. The request has had no effect. The steps of a
// transaction do the same in parts.
func ManyWrites(err error) bool {
	return status.Code(err) == codes.ResourceExhausted && status.Convert(err).Message() == status.Convert(eval.ErrManyWrites).Message()
}
