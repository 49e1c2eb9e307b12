package router_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// TestRemoteCounts: pages and counts are exact, and their calls do not grow with the ranges on other nodes.
func TestRemoteCounts(t *testing.T) {
	const nodes, ranges, each = 5, 100, 3
	var splits []string
	for i := 1; i < ranges; i++ {
		splits = append(splits, fmt.Sprintf("k%03d", i))
	}
	key := func(i int) string { return fmt.Sprintf("k%03d/%d", i/each, i%each) }
	clienttest.Run(t, nodes, splits, func(c *clienttest.Cluster) {
		c.Lag = time.Millisecond
		n := c.Nodes[1]
		for i := range ranges * each {
			n.Put(t, key(i), "v")
		}
		var calls atomic.Int64
		n.OnCall = func(_ ids.NodeID, kind router.CallKind, payload []byte) (error, bool) {
			var call pontoonpb.RangeCall
			if kind != router.CallRange || proto.Unmarshal(payload, &call) != nil {
				return nil, true
			}
			calls.Add(1)
			return nil, true
		}
		for _, tc := range []struct {
			req          *pb.RangeRequest
			first, calls int
		}{
			{req: &pb.RangeRequest{CountOnly: true}, calls: nodes},
			{req: &pb.RangeRequest{Limit: 10}, calls: nodes},
			{req: &pb.RangeRequest{Limit: 10, SortOrder: pb.RangeRequest_DESCEND}, first: ranges*each - 1, calls: nodes},
			{req: &pb.RangeRequest{Limit: 200}, calls: nodes},
			{req: &pb.RangeRequest{Limit: 10, MinModRevision: 252}, first: 250, calls: 4 * nodes},
		} {
			tc.req.Key, tc.req.RangeEnd = []byte("k"), []byte("l")
			calls.Store(0)
			resp := n.Get(t, tc.req)
			if resp.Count != ranges*each || len(resp.Kvs) != int(tc.req.Limit) || resp.More != (tc.req.Limit > 0) {
				t.Fatalf("%v: %d keys of %d, more: %v", tc.req, len(resp.Kvs), resp.Count, resp.More)
			}
			for i, kv := range resp.Kvs {
				if tc.req.SortOrder == pb.RangeRequest_DESCEND {
					i = -i
				}
				if string(kv.Key) != key(tc.first+i) {
					t.Fatalf("%v: got %s, want %s", tc.req, kv.Key, key(tc.first+i))
				}
			}
			if calls.Load() > int64(tc.calls) {
				t.Errorf("%v: %d calls, want at most %d", tc.req, calls.Load(), tc.calls)
			}
		}
	})
}

// TestRemoteCountsWait: other nodes count neither entries that they have not applied nor keys under a lock. The
// cluster fails the test if they do.
func TestRemoteCountsWait(t *testing.T) {
	var splits []string
	for i := 1; i < 30; i++ {
		splits = append(splits, fmt.Sprintf("k%02d", i))
	}
	clienttest.Run(t, 5, splits, func(c *clienttest.Cluster) {
		c.Lag = 20 * time.Millisecond
		defer time.Sleep(time.Second) // until all have applied
		n := c.Nodes[1]
		for _, key := range splits {
			n.Put(t, key, "v")
		}
		c.LockKey("k01", 1, clienttest.Soon(100*time.Millisecond))
		if got := n.Get(t, &pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l"), CountOnly: true}); got.Count != 29 {
			t.Errorf("%d keys, want 29", got.Count)
		}
	})
}

// TestSlowCountsAreNotRepeated: a node that is slow to count does not get a call for each range on top.
func TestSlowCountsAreNotRepeated(t *testing.T) {
	var splits []string
	for i := 1; i < 30; i++ {
		splits = append(splits, fmt.Sprintf("k%02d", i))
	}
	clienttest.Run(t, 5, splits, func(c *clienttest.Cluster) {
		n := c.Nodes[1]
		c.Lag = 3 * time.Second
		n.Put(t, "a", "v")
		before := n.Calls(router.CallRange)
		n.Get(t, &pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l"), CountOnly: true})
		if calls := n.Calls(router.CallRange) - before; calls >= len(c.Nodes) {
			t.Errorf("the count took %d calls", calls)
		}
	})
}
