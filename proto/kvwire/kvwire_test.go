package kvwire

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

func randomResponse(rnd *rand.Rand) *pb.RangeResponse {
	number := func() int64 { return int64(rnd.Uint64()) >> rnd.IntN(64) * rnd.Int64N(2) }
	data := func() []byte {
		b := make([]byte, []int{0, 1, 127, 128, sharedBytes - 1, sharedBytes, 20000}[rnd.IntN(7)])
		_, _ = rand.NewChaCha8([32]byte{byte(rnd.Int())}).Read(b)
		return b
	}
	resp := &pb.RangeResponse{More: rnd.IntN(2) == 0, Count: number()}
	if rnd.IntN(2) == 0 {
		resp.Header = &pb.ResponseHeader{Revision: number()}
	}
	for range rnd.IntN(6) {
		resp.Kvs = append(resp.Kvs, &mvccpb.KeyValue{
			Key: data(), Value: data(), CreateRevision: number(), ModRevision: number(), Version: number(), Lease: number(),
		})
	}
	return resp
}

func TestAgreesWithGeneratedCode(t *testing.T) {
	if (&pb.RangeResponse{}).ProtoReflect().Descriptor().Fields().Len() != int(fieldCount) ||
		(&mvccpb.KeyValue{}).ProtoReflect().Descriptor().Fields().Len() != int(fieldLease) ||
		(&pb.RangeStreamResponse{}).ProtoReflect().Descriptor().Fields().Len() != 1 {
		t.Fatal("etcd's messages have new fields: add them to Encode and Decode, or to the callers")
	}
	for seed := range uint64(1000) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		resp := randomResponse(rnd)
		want, _ := proto.Marshal(&pb.RangeStreamResponse{RangeResponse: resp})
		pieces, err := Encode(1, resp)
		if err != nil || !bytes.Equal(bytes.Join(pieces, nil), want) || slices.ContainsFunc(pieces, func(p []byte) bool { return len(p) == 0 }) {
			t.Fatalf("seed %d: the encoding differs, or has an empty piece: %v", seed, err)
		}
		body, _ := proto.Marshal(resp)
		for _, b := range [][]byte{body, body[:rnd.IntN(len(body)+1)]} {
			var got, want pb.RangeResponse
			if err := Decode(b, &got); (err == nil) != (proto.Unmarshal(b, &want) == nil) || err == nil && !proto.Equal(&got, &want) {
				t.Fatalf("seed %d: decoding %d of %d bytes differs: %v", seed, len(b), len(body), err)
			}
		}
	}
}

func TestValuesAreShared(t *testing.T) {
	resp := &pb.RangeResponse{}
	for range 100 {
		resp.Kvs = append(resp.Kvs, &mvccpb.KeyValue{Key: []byte("key"), Value: make([]byte, 4000), Lease: 1})
	}
	body, _ := proto.Marshal(resp)
	var got pb.RangeResponse
	var pieces [][]byte
	allocs := testing.AllocsPerRun(10, func() {
		if err := Decode(body, &got); err != nil {
			t.Fatal(err)
		}
		pieces, _ = Encode(1, &got)
	})
	if allocs > 4 || &pieces[1][0] != &got.Kvs[0].Value[0] {
		t.Errorf("%v allocations for 100 keys, or a value was copied", allocs)
	}
	_ = append(got.Kvs[0].Key, 0)
	if err := Decode(body, &got); err != nil || !proto.Equal(&got, resp) {
		t.Errorf("appending to a key changed the message: %v", err)
	}
}

func TestDecodeGet(t *testing.T) {
	for seed := range uint64(200) {
		resp := randomResponse(rand.New(rand.NewPCG(seed, 0)))
		resp.Header = &pb.ResponseHeader{Revision: int64(seed)}
		body, _ := proto.Marshal(resp)
		got, err := DecodeGet(body)
		if len(resp.Kvs) > 1 {
			if err == nil {
				t.Fatalf("seed %d: accepted %d keys", seed, len(resp.Kvs))
			}
			continue
		}
		if err != nil || !proto.Equal(got, resp) {
			t.Fatalf("seed %d: decoding differs: %v", seed, err)
		}
		if allocs := testing.AllocsPerRun(10, func() { _, _ = DecodeGet(body) }); allocs > 1 {
			t.Fatalf("seed %d: %v allocations", seed, allocs)
		}
	}
}
