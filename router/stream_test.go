package router

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

func TestChunksFollowTheSize(t *testing.T) {
	for _, tc := range []struct {
		keys         int64
		size, target int
		want         int64
	}{
		{10, 100, 1000, 20}, {10, 600, 1000, 10}, {10, 2001, 1000, 5}, {1, 5000, 1000, 1},
		{chunkKeysMax, 1, 1000, chunkKeysMax},
	} {
		if got := nextChunk(tc.keys, tc.size, tc.target); got != tc.want {
			t.Errorf("after %d keys of %d bytes for %d: %d, want %d", tc.keys, tc.size, tc.target, got,
				tc.want)
		}
	}
}

// twoKeys serves the keys a and z from whichever range is asked.
type twoKeys struct{ Ranges }

func (twoKeys) WaitApplied(context.Context, ids.RangeID, uint64) error { return nil }

func (twoKeys) LocalClaim(ids.RangeID) (rangegroup.Claim, bool) {
	return rangegroup.Claim{Revision: 1, At: time.Now().Add(time.Hour)}, true
}

func (twoKeys) Read(_ context.Context, _ ids.RangeID, span ids.Span, _ ids.Revision, _ eval.Query) (p eval.Part, _ error) {
	for _, key := range [][]byte{[]byte("a"), []byte("z")} {
		if span.Contains(ids.UserKey(key)) {
			p.KVs = append(p.KVs, &mvccpb.KeyValue{Key: key})
		}
	}
	return p, nil
}

// TestStreamDuringSplits: a stream returns every key, at whichever moment the cache learns of a split.
func TestStreamDuringSplits(t *testing.T) {
	c := (&fakeNode{Ranges: twoKeys{}}).client(t)
	whole, m := c.cache.table.Load(), ids.UserKey([]byte("m"))
	left, right := *c.cache.lookup(m).desc, *c.cache.lookup(m).desc
	left.Generation, left.Span.End = 2, m
	right.ID, right.Generation, right.Span.Start = left.ID+1, 2, m
	c.Learn(&left, &right)
	split := c.cache.table.Load()

	var (
		wg    sync.WaitGroup
		stop  atomic.Bool
		flips atomic.Int64
	)
	defer wg.Wait()
	defer stop.Store(true)
	wg.Go(func() {
		for !stop.Load() {
			c.cache.table.Store(whole)
			c.cache.table.Store(split)
			flips.Add(1)
		}
	})
	req := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte{0}, Serializable: true}
	// Only streams that overlap a change count. A busy machine may have few of them, hence the time limit.
	for overlapped, begun := 0, time.Now(); overlapped < 1000 && time.Since(begun) < time.Second; {
		keys, before := "", flips.Load()
		err := c.Stream(t.Context(), req, func(resp *pb.RangeResponse) error {
			for _, kv := range resp.Kvs {
				keys += string(kv.Key)
			}
			return nil
		})
		if err != nil || keys != "az" {
			t.Fatalf("a stream returned the keys %q and error %v, want az", keys, err)
		}
		if flips.Load() != before {
			overlapped++
		}
	}
}

// TestLargeRepliesAreNotCopied: unless the read sorts, and may keep only a few of their keys.
func TestLargeRepliesAreNotCopied(t *testing.T) {
	for _, tc := range []struct {
		bytes  int
		target pb.RangeRequest_SortTarget
		shared bool
	}{{sharedReplyBytes, pb.RangeRequest_KEY, true}, {sharedReplyBytes, pb.RangeRequest_VALUE, false}, {100, pb.RangeRequest_KEY, false}} {
		want, got := &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{Value: make([]byte, tc.bytes)}}}, &pb.RangeResponse{}
		body, _ := proto.Marshal(want)
		reply, _ := proto.Marshal(&pontoonpb.RangeReply{Response: body})
		if err := decodeRead(reply, &pb.RangeRequest{SortTarget: tc.target}, got); err != nil || !proto.Equal(got, want) {
			t.Fatalf("%+v: the response differs: %v", tc, err)
		}
		if shared := &got.Kvs[0].Value[tc.bytes-1] == &reply[len(reply)-1]; shared != tc.shared {
			t.Errorf("%+v: shared is %v", tc, shared)
		}
	}
}
