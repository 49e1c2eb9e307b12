package router

import (
	"context"

	"github.com/pontoon-kv/pontoon/internal/quota"
	"github.com/pontoon-kv/pontoon/router/guard"
	"github.com/pontoon-kv/pontoon/router/rangeclient"
	"github.com/pontoon-kv/pontoon/watch"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// quotas applies the limits on writes per second and on watchers. The leaders of ranges apply those on bytes
// and keys.
type quotas struct {
	table *quota.Table // nil: there are none
	hub   *watch.Hub
	guard *guard.Guard
}

// admitWrite waits until quotas let a write pass, or refuses it.
func (q *quotas) admitWrite(ctx context.Context, op proto.Message) error {
	if !q.table.Any() {
		return nil
	}
	err := q.table.AdmitWrite(ctx, quota.Write{Keys: writtenKeys(nil, op), User: q.user(ctx)})
	if rangeclient.IsContext(err) {
		return rangeclient.TimeoutError(ctx, err)
	}
	return err
}

// admitWriteNow admits a write if no quota makes it wait. Otherwise it counts nothing.
func (q *quotas) admitWriteNow(ctx context.Context, op proto.Message) bool {
	return !q.table.Any() || q.table.AdmitWriteNow(quota.Write{Keys: writtenKeys(nil, op), User: q.user(ctx)})
}

func (q *quotas) admitWatch(ctx context.Context, key []byte) error {
	return q.table.AdmitWatch(key, q.user(ctx))
}

func (q *quotas) user(ctx context.Context) func() string {
	return func() string { return q.guard.User(ctx) }
}

// CountWatchers counts the watchers of this node for quotas.
func (rt *Router) CountWatchers() {
	q := &rt.quotas
	if q.hub == nil {
		return
	}
	q.table.CountWatchers(func(count func(key []byte, user func() string)) {
		q.hub.Watchers(func(ctx context.Context, key []byte) { count(key, q.user(ctx)) })
	})
}

// writtenKeys appends the etcd key of each put and each delete in a request, and in both branches of a
// transaction. A delete of a range counts as one of its first key.
func writtenKeys(keys [][]byte, op proto.Message) [][]byte {
	switch r := op.(type) {
	case *pb.PutRequest:
		return append(keys, r.Key)
	case *pb.DeleteRangeRequest:
		return append(keys, r.Key)
	case *pb.TxnRequest:
		for _, branch := range [][]*pb.RequestOp{r.Success, r.Failure} {
			for _, o := range branch {
				switch o := o.Request.(type) {
				case *pb.RequestOp_RequestPut:
					keys = append(keys, o.RequestPut.Key)
				case *pb.RequestOp_RequestDeleteRange:
					keys = append(keys, o.RequestDeleteRange.Key)
				case *pb.RequestOp_RequestTxn:
					keys = writtenKeys(keys, o.RequestTxn)
				}
			}
		}
	}
	return keys
}
