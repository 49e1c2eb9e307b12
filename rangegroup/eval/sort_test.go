package eval_test

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
)

// A limit bounds the memory of a Txn that writes, even if its filter depends on the Txn's own revision.
func TestLimitInWritingTxn(t *testing.T) {
	const current, self = 100, 200
	desc, mod := pb.RangeRequest_DESCEND, pb.RangeRequest_MOD
	for _, c := range []struct {
		req  *pb.RangeRequest
		want string
	}{
		{&pb.RangeRequest{SortOrder: desc}, "a999 a998 "},
		{&pb.RangeRequest{SortOrder: desc, SortTarget: mod}, "a001 a500 "},
		{&pb.RangeRequest{SortOrder: desc, SortTarget: mod, MaxModRevision: self}, "a001 a500 "},
		{&pb.RangeRequest{SortOrder: desc, SortTarget: mod, MaxModRevision: self - 1}, "a000 a002 "},
		{&pb.RangeRequest{MaxModRevision: self - 1}, "a000 a002 "},
	} {
		c.req.Key, c.req.RangeEnd, c.req.Limit = []byte("a"), []byte("b"), 2
		env := &eval.Env{
			State: &largeValues{}, Self: eval.Pending(1), Current: current, Fresh: true,
			Memory: &eval.Allowance{Broker: budget.New(32 << 20), Class: budget.Writes}, // 128 keys fit
		}
		res, err := eval.Txn(env, then(put("a001", "v"), put("a500", "v"), c.req))
		if err != nil {
			t.Fatalf("%v: %v", c.req, err)
		}
		res.Patch(func(ids.Revision) ids.Revision { return self })
		if got := res.Response.(*pb.TxnResponse).Responses[2].GetResponseRange(); keys(got) != c.want || !got.More || got.Count != 1000 {
			t.Errorf("%v: got %q of %d, more: %t", c.req, keys(got), got.Count, got.More)
		}
	}
}
