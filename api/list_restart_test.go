package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

const (
	overtakenKeys  = 48
	overtakenBytes = 64 << 10
	// removedHistory is the reason that a replica gives, also in 0.8.0.
	removedHistory = "revision 5 has been garbage-collected; the oldest available is 8"
)

// failHalfway fails a read of the replicas each time that they have read half of the keys, up to some number of times.
// Before that, it overwrites the first and the last key, so that a mixed result would show. It returns the failures.
func (n *served) failHalfway(reason string, times int64) *atomic.Int64 {
	var failures, start atomic.Int64
	start.Store(n.c.KeysRead.Load())
	before := func(ids.Revision) error {
		if n.c.KeysRead.Load()-start.Load() < overtakenKeys/2 || failures.Load() == times {
			return nil
		}
		start.Store(n.c.KeysRead.Load())
		value := strings.Repeat(fmt.Sprint(failures.Add(1)%10), overtakenBytes)
		n.put(n.t, "a00000", value)
		n.put(n.t, fmt.Sprintf("a%05d", overtakenKeys-1), value)
		return &ids.UnavailableError{Range: 3, Reason: reason}
	}
	n.c.BeforeRead.Store(&before)
	return &failures
}

// TestOvertakenListStartsOver: a list whose history is removed halfway starts over, unless it names its revision, or that keeps
// happening.
func TestOvertakenListStartsOver(t *testing.T) {
	withMemory(t, 160*mib, func(n *served) {
		req := n.fill("a", overtakenKeys, overtakenBytes)
		c := n.dial()
		defer c.Close()
		kv, ctx := pb.NewKVClient(c), context.Background()

		failures := n.failHalfway(removedHistory, 1)
		resp, err := kv.Range(ctx, req)
		if err != nil || len(resp.Kvs) != overtakenKeys || failures.Load() != 1 {
			n.t.Fatalf("got %d keys after %d failures: %v", len(resp.GetKvs()), failures.Load(), err)
		}
		first, last := resp.Kvs[0], resp.Kvs[overtakenKeys-1]
		if first.Value[0] != '1' || last.Value[0] != '1' || resp.Header.Revision != last.ModRevision {
			n.t.Errorf("at revision %d, the keys have the revisions %d and %d", resp.Header.Revision, first.ModRevision, last.ModRevision)
		}

		n.failHalfway(removedHistory, 1)
		named := &pb.RangeRequest{Key: req.Key, RangeEnd: req.RangeEnd, Revision: resp.Header.Revision}
		if _, err := kv.Range(ctx, named); !errors.Is(err, rpctypes.ErrGRPCCompacted) {
			n.t.Errorf("a list that names its revision: %v", err)
		}

		failures = n.failHalfway(removedHistory, 100)
		if _, err := kv.Range(ctx, req); !errors.Is(err, rpctypes.ErrGRPCCompacted) || failures.Load() != 1+restartsMax {
			n.t.Errorf("a list that is always overtaken, after %d attempts: %v", failures.Load(), err)
		}
	})
}

// TestOvertakenStream: a stream fails as compacted if its history is removed, but survives a range that is only unavailable.
func TestOvertakenStream(t *testing.T) {
	for reason, want := range map[string]error{removedHistory: rpctypes.ErrGRPCCompacted, "no quorum": io.EOF} {
		withMemory(t, 160*mib, func(n *served) {
			req := n.fill("a", overtakenKeys, overtakenBytes)
			c := n.dial()
			defer c.Close()
			failures := n.failHalfway(reason, 1)
			stream, err := pb.NewKVClient(c).RangeStream(context.Background(), req)
			keys := 0
			for err == nil {
				var chunk *pb.RangeStreamResponse
				chunk, err = stream.Recv()
				for _, kv := range chunk.GetRangeResponse().GetKvs() {
					keys++
					if kv.Value[0] != 'v' {
						n.t.Errorf("%s: key %s is newer than the stream", reason, kv.Key)
					}
				}
			}
			if !errors.Is(err, want) || failures.Load() != 1 || err == io.EOF && keys != overtakenKeys {
				n.t.Errorf("%s: got %d keys after %d failures, and %v; want %v", reason, keys, failures.Load(), err, want)
			}
		})
	}
}
