package api

import (
	"context"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/intake"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// quotas applies the limits on rates and on watchers. The leaders of ranges apply those on bytes
// and keys.
type quotas struct {
	table *quota.Table
	hub   Watches
	guard *guard.Guard
}

// admit waits until quotas let a request pass, or refuses it.
func (q *quotas) admit(ctx context.Context, op proto.Message) error {
	if !q.concern(op) {
		return nil
	}
	err := q.table.Admit(ctx, q.request(ctx, op))
	switch {
	case router.IsContext(err):
		return router.TimeoutError(ctx, err)
	case err != nil: // the quota's queue is full, and callers that retry at once would saturate the node
		return intake.FullError{}
	}
	return nil
}

// admitNow admits a request if no quota makes it wait. Otherwise it counts nothing.
func (q *quotas) admitNow(ctx context.Context, op proto.Message) bool {
	return !q.concern(op) || q.table.AdmitNow(q.request(ctx, op))
}

// concern reports whether any quota may limit a request.
func (q *quotas) concern(op proto.Message) bool {
	if _, read := op.(*pb.RangeRequest); read {
		return q.table.LimitsReads()
	}
	return q.table.Any()
}

func (q *quotas) request(ctx context.Context, op proto.Message) quota.Request {
	r := quota.Request{User: q.user(ctx)}
	addKeys(&r, op)
	return r
}

func (q *quotas) admitWatch(ctx context.Context, key []byte) error {
	return q.table.AdmitWatch(key, q.user(ctx))
}

func (q *quotas) user(ctx context.Context) func() string {
	return func() string { return q.guard.User(ctx) }
}

// CountWatchers counts the watchers of this node for quotas.
func (svc *Services) CountWatchers() {
	q := &svc.quotas
	q.table.CountWatchers(func(count func(key []byte, user func() string)) {
		q.hub.Watchers(func(ctx context.Context, key []byte) { count(key, q.user(ctx)) })
	})
}

// addKeys adds the first key of each operation in a request, and in both branches of a transaction.
func addKeys(to *quota.Request, op proto.Message) {
	switch r := op.(type) {
	case *pb.RangeRequest:
		to.Reads = append(to.Reads, r.GetKey())
	case *pb.PutRequest:
		to.Writes = append(to.Writes, r.GetKey())
	case *pb.DeleteRangeRequest:
		to.Writes = append(to.Writes, r.GetKey())
	case *pb.TxnRequest:
		updates := writes(r) // its gets are free, so that a flood of lists does not stop compare-and-swaps
		for _, branch := range [][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
			for _, o := range branch {
				switch o := o.Request.(type) {
				case *pb.RequestOp_RequestRange:
					if !updates || len(o.RequestRange.GetRangeEnd()) > 0 {
						addKeys(to, o.RequestRange)
					}
				case *pb.RequestOp_RequestPut:
					addKeys(to, o.RequestPut)
				case *pb.RequestOp_RequestDeleteRange:
					addKeys(to, o.RequestDeleteRange)
				case *pb.RequestOp_RequestTxn:
					addKeys(to, o.RequestTxn)
				}
			}
		}
	}
}
