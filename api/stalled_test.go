package api

import (
	"context"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"
)

// TestUnreadGetsLeaveRoom: many clients each leave one value unread. Small requests do not notice, and a large one is
// served once those clients count as stalled.
func TestUnreadGetsLeaveRoom(t *testing.T) {
	const limit = 16 * mib
	withMemory(t, limit, func(n *served) {
		n.fill("a", 1, mib/4)
		large := &pb.RangeRequest{Key: []byte("a00000")}
		for range 40 {
			c := n.dial()
			defer c.Close()
			n.unread(context.Background(), c, large)
			synctest.Wait()
		}
		if bytes := n.deps.Memory.Granted(budget.Responses); bytes < limit/4 || bytes > limit/2+mib/2 {
			t.Errorf("%d bytes are counted for unread responses, want about %d", bytes, limit/2)
		}
		c := n.dial()
		defer c.Close()
		kv, begun := pb.NewKVClient(c), time.Now()
		if _, err := kv.Put(context.Background(), put("b", "small")); err != nil {
			t.Error(err)
		}
		if _, err := kv.Range(context.Background(), &pb.RangeRequest{Key: []byte("b")}); err != nil {
			t.Error(err)
		}
		if took := time.Since(begun); took > 0 {
			t.Errorf("small requests have waited for %v", took)
		}
		if _, err := kv.Range(context.Background(), large); err != nil {
			t.Errorf("a large get after %v: %v", time.Since(begun), err)
		}
	})
}

func TestUnreadRangeStreamCountsOnce(t *testing.T) {
	withMemory(t, 160*mib, func(n *served) {
		for _, c := range []struct {
			name     string
			req      *pb.RangeRequest
			min, max int64
		}{
			{"the handler waits", n.fill("a", 100, mib/16), chunkBytes, chunkBytes},
			{"the handler has returned", n.fill("b", 1, mib), mib, mib + 1024},
		} {
			conn := n.dial()
			if _, err := pb.NewKVClient(conn).RangeStream(context.Background(), c.req); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if bytes := n.deps.Memory.Granted(budget.Lists); bytes < c.min || bytes > c.max {
				t.Errorf("%s: %d bytes are counted, want %d to %d", c.name, bytes, c.min, c.max)
			}
			_ = conn.Close()
			synctest.Wait()
		}
	})
}

func TestUnreadCompressedResponseCounts(t *testing.T) {
	withMemory(t, 160*mib, func(n *served) {
		value := make([]byte, mib/2)
		_, _ = rand.NewChaCha8([32]byte{}).Read(value)
		n.put(t, "a", string(value))
		c := n.dial()
		defer c.Close()
		s, err := c.NewStream(context.Background(), &grpc.StreamDesc{ServerStreams: true}, pb.KV_Range_FullMethodName,
			grpc.UseCompressor(gzip.Name))
		if err == nil {
			err = s.SendMsg(&pb.RangeRequest{Key: []byte("a")})
		}
		if err != nil {
			t.Fatal(err)
		}
		// grpc-go does not tell when it has written the compressed copy.
		if held := n.held(); held < mib/2 && n.s.fast != nil {
			t.Errorf("%d bytes are counted for an unread response of %d", held, mib/2)
		}
		var resp pb.RangeResponse
		if err := s.RecvMsg(&resp); err != nil || string(resp.Kvs[0].Value) != string(value) {
			t.Errorf("the response is wrong: %v", err)
		}
	})
}
