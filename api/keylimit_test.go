package api

import (
	"bytes"
	"context"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestKeyLimit: no request of a client may put a key above the limit. Keys that are already stored stay usable otherwise.
func TestKeyLimit(t *testing.T) {
	const limit = 2000
	withConfig(t, Config{Limits: eval.Limits{MaxKeyBytes: limit}}, 160*mib, func(n *served) {
		c := n.dial()
		defer c.Close()
		kv, ctx := pb.NewKVClient(c), context.Background()
		putOp := func(key []byte) *pb.RequestOp {
			return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key}}}
		}
		txn := func(r *pb.TxnRequest) error { _, err := kv.Txn(ctx, r); return err }
		puts := map[string]func(key []byte) error{
			"a put":              func(key []byte) error { _, err := kv.Put(ctx, &pb.PutRequest{Key: key}); return err },
			"a put in a process": func(key []byte) error { _, err := n.services.KV().Put(ctx, &pb.PutRequest{Key: key}); return err },
			"a txn":              func(key []byte) error { return txn(&pb.TxnRequest{Success: []*pb.RequestOp{putOp(key)}}) },
			"a nested branch that is not taken": func(key []byte) error {
				nested := &pb.TxnRequest{Failure: []*pb.RequestOp{putOp(key)}}
				return txn(&pb.TxnRequest{Success: []*pb.RequestOp{gate.TxnOp(nested)}})
			},
		}
		long := append([]byte("a/long/"), bytes.Repeat([]byte("x"), limit)...)[:limit+1]
		for name, put := range puts {
			if err := put(long[:limit]); err != nil {
				n.t.Errorf("%s at the limit: %v", name, err)
			}
			s := status.Convert(put(long))
			explained := strings.Contains(s.Message(), "a/long/") && strings.Contains(s.Message(), "--max-key-bytes")
			if s.Code() != codes.InvalidArgument || !explained || len(s.Message()) > 500 {
				n.t.Errorf("%s above the limit: %v", name, s.Err())
			}
		}

		stored := router.PutMutation(&pb.PutRequest{Key: long}) // as from a node with a higher limit
		if _, err := n.Client.Write(ctx, &stored); err != nil {
			n.t.Fatal(err)
		}
		if resp, err := kv.Range(ctx, &pb.RangeRequest{Key: long}); resp.GetCount() != 1 {
			n.t.Errorf("a get of a stored key found nothing: %v", err)
		}
		if err := txn(&pb.TxnRequest{Compare: []*pb.Compare{gate.Modified(string(long), pb.Compare_GREATER, 0)}}); err != nil {
			n.t.Errorf("a comparison of a stored key: %v", err)
		}
		if resp, err := kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: long}); resp.GetDeleted() != 1 {
			n.t.Errorf("a stored key was not deleted: %v", err)
		}
	})
}
