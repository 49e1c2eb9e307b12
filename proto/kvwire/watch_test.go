package kvwire

import (
	"bytes"
	"math/rand/v2"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// TestEncodeWatch: the pieces are what generated code encodes, and large values are not copied.
func TestEncodeWatch(t *testing.T) {
	if n := (&pb.WatchResponse{}).ProtoReflect().Descriptor().Fields().Len(); n != 8 {
		t.Fatalf("WatchResponse has %d fields, but EncodeWatch knows 8", n)
	}
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 0))
		number := func() int64 { return rng.Int64N(3) << rng.IntN(60) }
		flag := func() bool { return rng.IntN(2) == 0 }
		large := map[*byte]bool{}
		keyValue := func() *mvccpb.KeyValue {
			if rng.IntN(4) == 0 {
				return nil
			}
			value := bytes.Repeat([]byte{byte(seed)}, rng.IntN(3)*rng.IntN(sharedBytes))
			if Shares(value) {
				large[&value[0]] = true
			}
			return &mvccpb.KeyValue{
				Key: make([]byte, rng.IntN(3)), Value: value,
				CreateRevision: number(), ModRevision: number(), Version: number(), Lease: -number(),
			}
		}
		resp := &pb.WatchResponse{
			Header: &pb.ResponseHeader{Revision: number()}, WatchId: number() - 1, Created: flag(), Canceled: flag(),
			CompactRevision: number(), CancelReason: "why"[rng.IntN(4):], Fragment: flag(),
		}
		for range rng.IntN(5) {
			ev := &mvccpb.Event{Kv: keyValue(), PrevKv: keyValue()}
			if flag() {
				ev.Type = mvccpb.Event_DELETE
			}
			resp.Events = append(resp.Events, ev)
		}
		pieces, err := EncodeWatch(resp)
		want, _ := proto.Marshal(resp)
		if err != nil || !bytes.Equal(bytes.Join(pieces, nil), want) {
			t.Fatalf("seed %d: wrong encoding of %v: %v", seed, resp, err)
		}
		for _, piece := range pieces {
			delete(large, &piece[0])
		}
		if len(large) > 0 {
			t.Fatalf("seed %d: %d large values were copied", seed, len(large))
		}
	}
}
