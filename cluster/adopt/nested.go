package adopt

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
)

// A source that is a Pontoon may itself be adopting keys. Until their cut, these may be partial, and their leases have the
// held TTL, so they must not be passed on.

const nestedRemedy = "cut or abort that adoption first, or leave out its keys with --exclude"

// errSourceAdopting ends with the source's own adoption, so an adopter that follows the source waits for that.
var errSourceAdopting = errors.New(nestedRemedy)

// nestedPause is how long it waits between two attempts.
const nestedPause = 10 * time.Second

// checkNotAdopting returns errSourceAdopting if a running source is adopting any of the spec's keys. It asks with reads in a
// branch that is never taken, which cost etcd next to nothing.
func (s *Spec) checkNotAdopting(ctx context.Context, src *store) error {
	for spans := range slices.Chunk(s.spans(), branchOps) {
		first, _ := src.bounds(spans[0])
		txn := &pb.TxnRequest{Compare: []*pb.Compare{gate.Modified(string(first), pb.Compare_LESS, 0)}}
		for _, span := range spans {
			key, end := src.bounds(span)
			read := &pb.RangeRequest{Key: key, RangeEnd: end, CountOnly: true}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: read}})
		}
		if _, err := src.Txn(gate.AsCopier(ctx), txn); codeOf(err) == codes.FailedPrecondition {
			return fmt.Errorf("%w; %w", err, errSourceAdopting)
		} else if err != nil {
			return err
		}
	}
	return nil
}
