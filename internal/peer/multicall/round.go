package multicall

import (
	"context"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// Round is one step of a transaction for N ranges. Package txn describes it, and package router sends it.
type Round struct {
	Kind       pontoonpb.RangeCall_Kind
	Idempotent bool
	N          int
	// Step returns the arguments of txn.Net.Step for the i-th range. If req is nil, the range is skipped.
	Step func(i int) (key []byte, req, reply proto.Message)
	// Done gets that step's context and result. Calls may be concurrent. Only those with an error may block.
	Done func(ctx context.Context, i int, err error)
}
