package api

import (
	"context"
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
	"google.golang.org/protobuf/proto"
)

// TestWrongEstimate: a span is compressed 20:1, so that the estimate of a list is far too small. The list is
// served all the same. The next ones know better, and none of them reads keys in vain.
func TestWrongEstimate(t *testing.T) {
	longtest.Skip(t)
	if testing.Short() {
		t.Skip("moves hundreds of megabytes, which is slow under the race detector")
	}
	withMemory(t, 160*mib, func(n *served) {
		const keys = 480
		req := n.fill("a", keys, mib/16)
		n.services.sizes.span = func(ids.Span) int64 { return keys * mib / 16 / 20 }
		c := n.dial()
		defer c.Close()
		kv := pb.NewKVClient(c)
		list := func(r *pb.RangeRequest) {
			if resp, err := kv.Range(context.Background(), r); err != nil || resp.Count != keys {
				t.Errorf("%d keys, %v", resp.GetCount(), err)
			}
		}
		read := func(lists int, r *pb.RangeRequest) int64 {
			before := n.c.KeysRead.Load()
			var wg sync.WaitGroup
			for range lists {
				wg.Go(func() { list(r) })
			}
			wg.Wait()
			return n.c.KeysRead.Load() - before
		}
		const lists = 8
		// At least the first one reads keys in vain. On a slow machine, the others may begin after it.
		if first := read(lists, req); first < lists*keys+keys/4 {
			t.Errorf("the first lists have read only %d keys: no estimate was wrong", first)
		}
		if again := read(lists, req); again > lists*keys*5/4 {
			t.Errorf("%d lists of %d keys have read %d", lists, keys, again)
		}
		other := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")} // the ratio is known for it, too
		expected := n.services.sizes.expect(other, mib/16)
		if size := int64(keys * mib / 16); expected < size*3/4 || expected > size*5/4 {
			t.Errorf("another list of the span is expected to have %d bytes, not %d", expected, size)
		}
		n.services.sizes.span = func(ids.Span) int64 { return 0 } // as for ranges without a replica here
		list(other)
		if again := read(lists, other); again > lists*keys*5/4 {
			t.Errorf("without an estimate, %d lists of %d keys have read %d", lists, keys, again)
		}
	})
}

// TestListsOfTwoNodes: lists fill the memory of two nodes, and each needs parts from the other one.
func TestListsOfTwoNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// nodes 1 to 3 have what is below b, and 4 to 6 what is above d
		c := newFakeCluster(t, 6, "b", "c", "d")
		defer c.close()
		for _, prefix := range []string{"a", "d"} {
			for i := range 20 {
				c.nodes[1].put(t, fmt.Sprintf("%s%02d", prefix, i), strings.Repeat("v", mib/4))
			}
		}
		lists := map[ids.NodeID]*pb.RangeRequest{
			1: {Key: []byte("d"), RangeEnd: []byte("e")}, 4: {Key: []byte("a"), RangeEnd: []byte("b")},
		}
		for id := range lists {
			n := c.nodes[id]
			n.deps.Memory = budget.New(160 * mib)
			n.Memory = n.deps.Memory
			n.Open(router.Config{})
			n.open(t, Config{})
			if resp := n.get(t, lists[id]); len(resp.Kvs) != 20 { // and now the node knows how large it is
				t.Fatalf("%d keys", len(resp.Kvs))
			}
		}
		var wg sync.WaitGroup
		for id, req := range lists {
			n, full := c.nodes[id], sync.Once{}
			n.OnCall = func(ids.NodeID, router.CallKind, []byte) (error, bool) {
				if heldBy(n.deps.Memory, budget.Lists) > 0 { // the list has its memory
					full.Do(func() { n.deps.Memory.Hold(budget.Writes, budget.Flow{}, 1000*mib) })
				}
				return nil, true
			}
			wg.Go(func() {
				begun := time.Now()
				resp, err := n.services.KV().Range(context.Background(), req)
				if took := time.Since(begun); err != nil || len(resp.Kvs) != 20 || took > time.Second {
					t.Errorf("node %v: %d keys, %v after %v", id, len(resp.GetKvs()), err, took)
				}
			})
		}
		wg.Wait()
		for id := range lists {
			if heldBy(c.nodes[id].deps.Memory, budget.Writes) == 0 {
				t.Errorf("node %v was never full", id)
			}
		}
	})
}

// heldBy returns what a class holds.
func heldBy(b *budget.Broker, c budget.Class) int64 {
	all, _ := b.Usage()
	return all[c].Granted
}

// TestLargePagesAreReadOnce: only the first page of a list tries the memory of a small one, and that moves few bytes.
func TestLargePagesAreReadOnce(t *testing.T) {
	const keys, limit, size = 500, 50, 4 << 10
	bubble(t, 4, nil, func(c *fakeCluster) {
		for i := range keys {
			c.nodes[1].put(t, fmt.Sprintf("a%03d", i), strings.Repeat("v", size+4*i))
		}
		n := c.nodes[4]
		for _, req := range []*pb.RangeRequest{{}, {Serializable: true, MaxModRevision: 2 * keys}, {SortOrder: pb.RangeRequest_DESCEND}} {
			n.deps.Memory = budget.New(160 * mib)
			n.open(t, Config{})
			req.Key, req.RangeEnd, req.Limit = []byte("a"), []byte("b"), limit
			calls, returned := n.Calls(router.CallRange), 0
			c.PeerBytes.Store(0)
			for range keys / limit {
				resp := n.get(t, req)
				returned += proto.Size(resp)
				if last := resp.Kvs[limit-1].Key; req.SortOrder == pb.RangeRequest_DESCEND {
					req.RangeEnd = last
				} else {
					req.Key = ids.Next(last)
				}
			}
			calls = n.Calls(router.CallRange) - calls
			if moved := int(c.PeerBytes.Load()); calls != keys/limit+1 || moved > returned*104/100 {
				t.Errorf("%v: %d calls moved %d bytes for %d", req, calls, moved, returned)
			}
		}
		// A list without a limit outgrows its first estimate several times.
		c.PeerBytes.Store(0)
		resp := n.get(t, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b"), Serializable: true})
		if moved := int(c.PeerBytes.Load()); moved > proto.Size(resp)*104/100 {
			t.Errorf("the whole list moved %d bytes for %d", moved, proto.Size(resp))
		}
	})
}
