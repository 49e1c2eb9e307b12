package api

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// TestRangeStreamReadsOneChunkAhead: while a chunk waits for the client, the next one is read, and no more. The stream's
// reservation pays for both, until the client has taken them or is gone.
func TestRangeStreamReadsOneChunkAhead(t *testing.T) {
	const valueBytes, keys = 100 << 10, 50
	withMemory(t, 160*mib, func(n *served) {
		req := n.fill("a", keys, valueBytes)
		for _, how := range []string{"read", "cancel", "close"} {
			c := n.dial()
			ctx, cancel := context.WithCancel(context.Background())
			s, err := pb.NewKVClient(c).RangeStream(ctx, req)
			if err != nil {
				n.t.Fatal(err)
			}
			if held := n.held() - n.deps.Memory.Granted(budget.Streams); held != chunkBytes {
				n.t.Errorf("%s: %d bytes are counted, want only the stream's reservation", how, held)
			}
			if chunks := float64(n.s.unsent.Clients()[0].Unsent) / (10 * valueBytes); chunks < 2 || chunks > 2.1 {
				n.t.Errorf("%s: %.2f chunks are counted for a client that reads nothing, want 2", how, chunks)
			}
			switch how {
			case "read":
				got := &pb.RangeResponse{}
				chunk, err := s.Recv()
				for ; err == nil; chunk, err = s.Recv() {
					got.Kvs = append(got.Kvs, chunk.RangeResponse.Kvs...)
				}
				want, _ := pb.NewKVClient(c).Range(ctx, req)
				if !errors.Is(err, io.EOF) || len(got.Kvs) != keys || !proto.Equal(got, &pb.RangeResponse{Kvs: want.GetKvs()}) {
					n.t.Errorf("the stream has %d keys, or differs from a Range: %v", len(got.Kvs), err)
				}
			case "cancel":
				cancel()
			case "close":
				_ = c.Close()
			}
			synctest.Wait()
			n.atRest()
			cancel()
			_ = c.Close()
		}
	})
}
