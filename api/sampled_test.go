package api

import (
	"fmt"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestOnlyTxnsThatWriteLinkKeys(t *testing.T) {
	put := func(key string) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}}
	}
	get := func(key string) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte(key)}}}
	}
	txn := func(ops ...*pb.RequestOp) router.Mutation { return router.TxnMutation(&pb.TxnRequest{Success: ops}) }
	for name, c := range map[string]struct {
		mutation router.Mutation
		want     string
	}{
		"a put":                 {router.PutMutation(&pb.PutRequest{Key: []byte("k")}), "k-k"},
		"a wide delete":         {router.DeleteMutation(&pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("z")}), "a-a"},
		"a Txn of one key":      {txn(get("k"), put("k")), "k-k"},
		"a Txn of distant keys": {txn(put("z"), get("a")), "a-z"},
		"a read-only Txn":       {txn(get("a"), get("z")), ""},
		"an empty Txn":          {txn(), ""},
		"an adopter's Txn":      {txn(put(gate.StatePrefix+"x"), put("z")), ""},
	} {
		var s crossing.Sampler
		sampleWrite(&s, &c.mutation)
		got := ""
		for _, sample := range s.Take() {
			got += fmt.Sprintf("%s-%s", ids.EtcdKey(sample.First), ids.EtcdKey(sample.Last))
		}
		if got != c.want {
			t.Errorf("%s: got the sample %q, want %q", name, got, c.want)
		}
	}
}
