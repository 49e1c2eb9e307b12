package sim

import (
	"bytes"
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestDeleteMoreThanAnEntryHolds deletes many keys of one range in one request. Their tombstones are larger
// than a Raft message. The range must not get stuck.
func TestDeleteMoreThanAnEntryHolds(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Splits: -1})
		ctx := context.Background()
		const keys, together = 300, 20
		for i := 0; i < keys; i += together {
			r := &pb.TxnRequest{}
			for k := range together {
				r.Success = append(r.Success, opPut(fmt.Sprintf("large/%03d%s", i+k, bytes.Repeat([]byte("x"), 60<<10)), ""))
			}
			if _, err := c.Node(1).KV().Txn(ctx, r); err != nil {
				t.Fatal(err)
			}
		}
		begun := time.Now()
		resp, err := c.Node(2).KV().DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("large/"), RangeEnd: []byte("large0")})
		if err != nil || resp.Deleted != keys || resp.Header.Revision != keys/together+2 {
			t.Errorf("after %v: %d keys deleted, at revision %d: %v", time.Since(begun), resp.GetDeleted(), resp.GetHeader().GetRevision(), err)
		}
		mustPut(t, c, 3, "large/again", "x")
		left, err := c.Node(1).KV().Range(ctx, &pb.RangeRequest{Key: []byte("large/"), RangeEnd: []byte("large0")})
		if err != nil || left.Count != 1 {
			t.Errorf("%d keys are left: %v", left.GetCount(), err)
		}
	})
}

// TestDeleteMoreThanACommitHolds deletes keys of several ranges and requests their previous values. Their
// names would not fit into the anchor's entry, so the ranges have to delete them as spans.
func TestDeleteMoreThanACommitHolds(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Splits: -1, Configure: func(_ int, cfg *node.Config) {
			cfg.InitialSplits = [][]byte{[]byte("large/1"), []byte("large/2")}
		}})
		ctx := context.Background()
		const keys, together = 300, 20
		for i := 0; i < keys; i += together {
			r := &pb.TxnRequest{}
			for k := range together {
				r.Success = append(r.Success, opPut(fmt.Sprintf("large/%03d%s", i+k, bytes.Repeat([]byte("x"), 60<<10)), ""))
			}
			if _, err := c.Node(1).KV().Txn(ctx, r); err != nil {
				t.Fatal(err)
			}
		}
		all := &pb.DeleteRangeRequest{Key: []byte("large/"), RangeEnd: []byte("large0"), PrevKv: true}
		if resp, err := c.Node(1).KV().DeleteRange(ctx, all); err != nil || resp.Deleted != keys || len(resp.PrevKvs) != keys {
			t.Errorf("deleted %d keys, and got %d of them: %v", resp.GetDeleted(), len(resp.GetPrevKvs()), err)
		}
		mustPut(t, c, 3, "large/0", "x")
		all.PrevKv = false
		if resp, err := c.Node(1).KV().DeleteRange(ctx, all); err != nil || resp.Deleted != 1 {
			t.Errorf("deleted %d keys: %v", resp.GetDeleted(), err)
		}
	})
}

// TestRevokeMoreThanACommitHolds revokes a lease with long keys in many ranges. The keys of one range would
// fit into an entry, but those of all ranges exceed the anchor's entry.
func TestRevokeMoreThanACommitHolds(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		const ranges, keys, together = 9, 30, 15
		c := New(t, Options{Seed: 1, Splits: -1, Configure: func(_ int, cfg *node.Config) {
			cfg.MemTableBytes = 64 << 20 // with small memtables, compacting the long keys takes most of the time
			for i := 1; i < ranges; i++ {
				cfg.InitialSplits = append(cfg.InitialSplits, fmt.Appendf(nil, "large/%d", i))
			}
		}})
		ctx := context.Background()
		granted, err := c.Node(1).Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 7, TTL: 3600})
		if err != nil {
			t.Fatal(err)
		}
		for i := 0; i < ranges*keys; i += together {
			r := &pb.TxnRequest{}
			for k := i; k < i+together; k++ {
				op := opPut(fmt.Sprintf("large/%d%02d%s", k/keys, k%keys, bytes.Repeat([]byte("x"), 60<<10)), "")
				op.GetRequestPut().Lease = granted.ID
				r.Success = append(r.Success, op)
			}
			if _, err := c.Node(1).KV().Txn(ctx, r); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := c.Node(1).Lease().LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: granted.ID}); err != nil {
			t.Errorf("revoked: %v", err)
		}
		for i := range ranges {
			mustPut(t, c, 3, fmt.Sprintf("large/%d", i), "x")
		}
		left, err := c.Node(1).KV().Range(ctx, &pb.RangeRequest{Key: []byte("large/"), RangeEnd: []byte("large0"), KeysOnly: true})
		if err != nil || left.Count != ranges {
			t.Errorf("%d keys are left: %v", left.GetCount(), err)
		}
	})
}

// TestReadMoreThanAMessageHolds reads a range from a node without a replica of it. The parts from other nodes
// have to fit into messages. The client's answer does not.
func TestReadMoreThanAMessageHolds(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Nodes: 4, Splits: -1})
		ctx := context.Background()
		const keys = 20
		value := string(bytes.Repeat([]byte("x"), 1<<20))
		for i := range keys {
			mustPut(t, c, 1, fmt.Sprintf("large/%02d", i), value)
		}
		for i := 1; i <= 4; i++ {
			for _, r := range []*pb.RangeRequest{
				{}, {Serializable: true}, {SortOrder: pb.RangeRequest_DESCEND}, {Revision: keys + 1}, {Limit: keys - 1},
				{Limit: keys - 1, SortOrder: pb.RangeRequest_DESCEND}, {SortTarget: pb.RangeRequest_MOD, SortOrder: pb.RangeRequest_DESCEND},
			} {
				r.Key, r.RangeEnd = []byte("large/"), []byte("large0")
				want := keys
				if r.Limit > 0 {
					want = int(r.Limit)
				}
				resp, err := c.Node(i).KV().Range(ctx, r)
				if err != nil || resp.Count != keys || len(resp.Kvs) != want || resp.More != (want < keys) {
					t.Errorf("node %d, %v: %d keys of %d: %v", i, r, len(resp.GetKvs()), resp.GetCount(), err)
					continue
				}
				for k, kv := range resp.Kvs {
					if r.SortOrder == pb.RangeRequest_DESCEND {
						k = keys - 1 - k
					}
					if string(kv.Key) != fmt.Sprintf("large/%02d", k) || len(kv.Value) != len(value) {
						t.Errorf("node %d, %v: %s instead of key %d", i, r, kv.Key, k)
					}
				}
			}
			txn, err := c.Node(i).KV().Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{
				RequestRange: &pb.RangeRequest{Key: []byte("large/"), RangeEnd: []byte("large0")}}}}})
			if err != nil || len(txn.Responses[0].GetResponseRange().Kvs) != keys {
				t.Errorf("node %d, txn: %v", i, err)
			}
		}
	})
}
