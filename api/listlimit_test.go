package api

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

func txnOf(r *pb.RangeRequest) *pb.TxnRequest {
	return &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: r}}}}
}

// wholeReads are the reads that need their whole result in memory.
var wholeReads = map[string]func(*pb.RangeRequest) proto.Message{
	"serializable": func(r *pb.RangeRequest) proto.Message { r.Serializable = true; return r },
	"filtered":     func(r *pb.RangeRequest) proto.Message { r.MinModRevision = 3; return r },
	"sorted":       func(r *pb.RangeRequest) proto.Message { r.SortTarget = pb.RangeRequest_MOD; return r },
	"descending": func(r *pb.RangeRequest) proto.Message {
		r.SortOrder, r.Limit = pb.RangeRequest_DESCEND, 1000
		return r
	},
	"newest keys": func(r *pb.RangeRequest) proto.Message {
		r.SortTarget, r.SortOrder, r.Limit = pb.RangeRequest_MOD, pb.RangeRequest_DESCEND, 1000
		return r
	},
	"txn": func(r *pb.RangeRequest) proto.Message { return txnOf(r) },
}

func (n *fakeNode) readKeys(req proto.Message) (*pb.RangeResponse, error) {
	if r, ok := req.(*pb.RangeRequest); ok {
		return n.services.KV().Range(context.Background(), r)
	}
	resp, err := n.services.KV().Txn(context.Background(), req.(*pb.TxnRequest))
	if err != nil {
		return nil, err
	}
	return resp.Responses[0].GetResponseRange(), nil
}

// TestReadingStopsAtGrant: a read that is too large fails before it has read much more than fits, and one that
// fits is complete. That holds with local replicas and without.
func TestReadingStopsAtGrant(t *testing.T) {
	longtest.Skip(t)
	const keys, size, limit = 480, 64 << 10, 8 * mib // 32 keys fit
	bubble(t, 6, []string{"a010", "a200", "a300", "b"}, func(c *fakeCluster) {
		for i := range keys {
			c.nodes[1].put(t, fmt.Sprintf("a%03d", i), strings.Repeat("v", size))
		}
		for _, n := range c.nodes {
			n.deps.Memory = budget.New(limit)
			n.Memory = n.deps.Memory
			n.Open(router.Config{})
			n.open(t, Config{})
		}
		for name, change := range wholeReads {
			for _, id := range []ids.NodeID{1, 4, 6} {
				n, before := c.nodes[id], c.ValueBytesRead.Load()
				_, err := n.readKeys(change(&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")}))
				read := (c.ValueBytesRead.Load() - before) / size
				if status.Code(err) != codes.ResourceExhausted || !strings.Contains(err.Error(), "--memory-limit") || read > keys*3/4 {
					t.Errorf("%s on node %d: %v after %d keys", name, id, err, read)
				}
				few := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("a025")}
				got, err := n.readKeys(change(few))
				want := c.Do(proto.Clone(few)).Response.(*pb.RangeResponse)
				if err == nil {
					got.Header = want.Header
				}
				if !proto.Equal(got, want) {
					t.Errorf("%s on node %d: %d keys of %d, %v", name, id, len(got.GetKvs()), len(want.Kvs), err)
				}
				if held := heldBy(n.deps.Memory, budget.Lists); held != 0 {
					t.Errorf("%s on node %d: %d bytes are still held", name, id, held)
				}
			}
		}
	})
}

// TestNewestKeyOfLargeStore: a sort with a limit succeeds on a span that does not fit into memory.
func TestNewestKeyOfLargeStore(t *testing.T) {
	const keys, size = 1200, 4 << 10 // 512 keys fit
	bubble(t, 6, []string{"a0010", "a0700"}, func(c *fakeCluster) {
		for i := range keys {
			c.nodes[1].put(t, fmt.Sprintf("a%04d", i), strings.Repeat("v", size))
		}
		for _, n := range c.nodes {
			n.deps.Memory = budget.New(8 * mib)
			n.Memory = n.deps.Memory
			n.Open(router.Config{})
			n.open(t, Config{})
		}
		newest := &pb.RangeRequest{
			Key: []byte{0}, RangeEnd: []byte{0}, SortTarget: pb.RangeRequest_MOD, SortOrder: pb.RangeRequest_DESCEND, Limit: 1,
		}
		for _, id := range []ids.NodeID{1, 3, 6} {
			for _, req := range []proto.Message{newest, txnOf(newest)} {
				resp, err := c.nodes[id].readKeys(req)
				if err != nil || len(resp.Kvs) != 1 || string(resp.Kvs[0].Key) != "a1199" || resp.Count != keys || !resp.More {
					t.Errorf("%T on node %d: %d keys of %d, %v", req, id, len(resp.GetKvs()), resp.GetCount(), err)
				}
			}
		}
	})
}

// TestLimitWithLargeValues: a node without the replica stops at the limit, even if each piece has only one key.
func TestLimitWithLargeValues(t *testing.T) {
	const keys, size = 30, 128 << 10
	bubble(t, 4, nil, func(c *fakeCluster) {
		for i := range keys {
			c.nodes[1].put(t, fmt.Sprintf("a%03d", i), strings.Repeat("v", size))
		}
		for _, n := range c.nodes {
			n.deps.Memory = budget.New(16 * mib)
			n.Memory = n.deps.Memory
			n.Open(router.Config{})
			n.open(t, Config{})
		}
		for id, n := range c.nodes {
			before := c.ValueBytesRead.Load()
			resp, err := n.readKeys(&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b"), Limit: 3})
			if read := (c.ValueBytesRead.Load() - before) / size; err != nil || len(resp.Kvs) != 3 || !resp.More || read > keys/2 {
				t.Errorf("node %d: %d keys after reading %d, %v", id, len(resp.GetKvs()), read, err)
			}
		}
	})
}

// TestReadsWaitForMemory: a Txn with a range, and a get of a large value, wait while memory is short.
func TestReadsWaitForMemory(t *testing.T) {
	withMemory(t, 32*mib, func(n *served) {
		req, c := n.fill("a", 4, mib), n.dial()
		defer c.Close()
		kv := pb.NewKVClient(c)
		for name, read := range map[string]func() error{
			"txn": func() error { _, err := kv.Txn(n.t.Context(), txnOf(req)); return err },
			"get": func() error { _, err := kv.Range(n.t.Context(), &pb.RangeRequest{Key: []byte("a00000")}); return err },
		} {
			other := n.deps.Memory.Hold(budget.Writes, budget.Flow{}, n.deps.Memory.Most(budget.Writes)-mib/2)
			time.AfterFunc(time.Second/2, other.Done)
			begun := time.Now()
			if err := read(); err != nil || time.Since(begun) != time.Second/2 {
				n.t.Errorf("%s: %v after %v", name, err, time.Since(begun))
			}
			time.Sleep(time.Second)
		}
	})
}

// TestLargeValuesAfterSmall: the pieces of a list stay small although its first keys suggest large ones.
func TestLargeValuesAfterSmall(t *testing.T) {
	withMemoryOnce(t, Config{}, 16*mib, func(n *served) {
		req := n.fill("a", 630, 1)
		n.fill("az", 240, mib/4)
		c, before := n.dial(), n.c.ValueBytesRead.Load()
		defer c.Close()
		n.services.sizes.span = func(ids.Span) int64 { return 60 * mib }
		_, err := pb.NewKVClient(c).Range(n.t.Context(), req)
		if large := (n.c.ValueBytesRead.Load() - before) / (mib / 4); status.Code(err) != codes.ResourceExhausted || large > 150 {
			n.t.Errorf("%v after %d large values", err, large)
		}
	})
}

// TestPagesOfAPIServer: kube-apiserver doubles its pages, and retries neither with a smaller one nor after
// "too many requests". With short memory, concurrent pages up to the size in docs/deploy/kubernetes.md, three
// quarters of the memory for requests, take turns. A larger one fails with the remedy.
func TestPagesOfAPIServer(t *testing.T) {
	longtest.Skip(t)
	withMemory(t, 32*mib, func(n *served) {
		const size = 16 << 10
		all := n.fill("/registry/pods/", 2000, size)
		c := n.dial()
		defer c.Close()
		kv := pb.NewKVClient(c)
		for limit := int64(250); limit <= 1000; limit *= 2 {
			var wg sync.WaitGroup
			for range 3 {
				wg.Go(func() {
					resp, err := kv.Range(n.t.Context(), &pb.RangeRequest{Key: all.Key, RangeEnd: all.RangeEnd, Limit: limit})
					if err != nil || int64(len(resp.Kvs)) != limit || !resp.More {
						n.t.Errorf("a page of %d: %d keys, %v", limit, len(resp.GetKvs()), err)
					}
				})
			}
			wg.Wait()
		}
		synctest.Wait()
		all.Limit = 2000
		_, err := kv.Range(n.t.Context(), all)
		if err == nil || errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) || !strings.Contains(err.Error(), "--memory-limit") {
			n.t.Errorf("a page of 31 MiB: %v", err)
		}
	})
}
