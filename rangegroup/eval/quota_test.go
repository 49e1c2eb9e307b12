package eval_test

import (
	"errors"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/eval/evaltest"
)

// TestFull: a prefix that is full takes no new keys, also in transactions, and then no changes. What a
// transaction does not do is not refused, and neither are deletes and other prefixes.
func TestFull(t *testing.T) {
	s := evaltest.New()
	mustPut(t, s, "/a/1", "1")
	op := func(r *pb.PutRequest) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
	}
	nested := func(r *pb.TxnRequest) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}
	}
	added := &pb.PutRequest{Key: []byte("/a/2")}
	changed := &pb.PutRequest{Key: []byte("/a/1")}
	txn := func(ops ...*pb.RequestOp) *pb.TxnRequest { return &pb.TxnRequest{Success: ops} }
	for i, c := range []struct {
		req  proto.Message
		from quota.Level // from which on it is refused; 0: never
	}{
		{added, quota.NoNewKeys},
		{changed, quota.NoChanges},
		{&pb.PutRequest{Key: []byte("/b/1")}, 0},
		{&pb.DeleteRangeRequest{Key: []byte("/a/1")}, 0},
		{&pb.DeleteRangeRequest{Key: []byte("/a/"), RangeEnd: []byte("/a0")}, 0},
		{txn(op(added)), quota.NoNewKeys},
		{txn(op(changed)), quota.NoChanges},
		{txn(op(changed), nested(txn(op(added)))), quota.NoNewKeys},
		{&pb.TxnRequest{Failure: []*pb.RequestOp{op(added)}}, 0},
	} {
		for level := quota.NoNewKeys; level <= quota.NoChanges; level++ {
			env := &eval.Env{State: s, Self: s.Revision() + 1, Current: s.Revision(), Floor: -1, Fresh: true}
			env.Full = []quota.Full{{Span: ids.UserSpan([]byte("/a/"), []byte("/a0")), Level: level}}
			var err error
			switch r := c.req.(type) {
			case *pb.PutRequest:
				_, err = eval.Put(env, r)
			case *pb.DeleteRangeRequest:
				_, err = eval.DeleteRange(env, r)
			case *pb.TxnRequest:
				_, err = eval.Txn(env, r)
			}
			refused := c.from != 0 && level >= c.from
			if refused != errors.Is(err, rpctypes.ErrGRPCNoSpace) || !refused && err != nil {
				t.Errorf("request %d at level %d: %v", i, level, err)
			}
		}
	}
}
