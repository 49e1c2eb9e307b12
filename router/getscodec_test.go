package router

import (
	"bytes"
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

func mustMarshal(t *testing.T, m proto.Message) []byte {
	t.Helper()
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// randomVarint returns zero half of the time, and otherwise a number of any length.
func randomVarint(rnd *rand.Rand) uint64 { return rnd.Uint64() >> rnd.IntN(64) * rnd.Uint64N(2) }

func TestGetsCodecKnowsAllFields(t *testing.T) {
	for message, last := range map[proto.Message]int{
		&pontoonpb.GetsCall{}:  int(getsCallLeader),
		&pontoonpb.GetItem{}:   int(getItemDuplicates),
		&pontoonpb.GetsReply{}: int(getsReplyPacing),
		&pontoonpb.GetResult{}: int(getResultWait),
	} {
		if message.ProtoReflect().Descriptor().Fields().Len() != last {
			t.Errorf("%T has new fields: add them to getscodec.go", message)
		}
	}
}

// Nodes of the previous release use the generated code.
func TestGetsCallAgreesWithGeneratedCode(t *testing.T) {
	for seed := range uint64(200) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		call := &pontoonpb.GetsCall{Leader: randomVarint(rnd)}
		for range 1 + rnd.IntN(5) {
			req := &pb.RangeRequest{Key: make([]byte, 1+rnd.IntN(300)), Revision: rnd.Int64N(3), KeysOnly: rnd.IntN(2) == 0}
			call.Items = append(call.Items, &pontoonpb.GetItem{
				RangeId: randomVarint(rnd), Generation: randomVarint(rnd), Auth: randomVarint(rnd),
				Request: mustMarshal(t, req), Duplicates: rnd.Uint32N(batchGetsMax),
			})
		}
		gets, leader, err := decodeGetsCall(mustMarshal(t, call))
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		decoded := &pontoonpb.GetsCall{Leader: uint64(leader)}
		for _, g := range gets {
			decoded.Items = append(decoded.Items, &pontoonpb.GetItem{
				RangeId: uint64(g.of.id), Generation: uint64(g.of.gen), Auth: g.auth,
				Request: mustMarshal(t, g.req), Duplicates: uint32(g.duplicates),
			})
		}
		if !proto.Equal(decoded, call) {
			t.Fatalf("seed %d: decoded %v, want %v", seed, decoded, call)
		}
	}
}

func TestGetsReplyAgreesWithGeneratedCode(t *testing.T) {
	for seed := range uint64(200) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		duration := func() time.Duration { return time.Duration(uint32(randomVarint(rnd))) * time.Microsecond }
		want := getsReply{pacing: duration()}
		generated := &pontoonpb.GetsReply{PacingUs: uint32(want.pacing.Microseconds())}
		var served []servedResult
		for range 1 + rnd.IntN(5) {
			result := getResult{wait: duration()}
			if rnd.IntN(3) == 0 {
				result.err = &ids.NotLeaderError{Leader: ids.NodeID(randomVarint(rnd))}
				served = append(served, resultOf(getResultError, declined(result.err), result.wait))
			} else {
				kv := &mvccpb.KeyValue{Value: make([]byte, rnd.IntN(300))}
				resp := &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: 7}, Kvs: []*mvccpb.KeyValue{kv}}
				result.response = mustMarshal(t, resp)
				served = append(served, resultOf(getResultResponse, resp, result.wait))
			}
			want.results = append(want.results, result)
			generated.Results = append(generated.Results, &pontoonpb.GetResult{
				Response: result.response, Error: wire.ErrorToProto(result.err), WaitUs: uint32(result.wait.Microseconds()),
			})
		}
		payload := mustMarshal(t, generated)
		if got, err := encodeGetsReply(served, want.pacing); err != nil || !bytes.Equal(got, payload) {
			t.Fatalf("seed %d: encoded %x, error %v; want %x", seed, got, err, payload)
		}
		if got, err := decodeGetsReply(payload, len(served)); err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("seed %d: decoded %v, error %v; want %v", seed, got, err, want)
		}
		if _, err := decodeGetsReply(payload, len(served)+1); err == nil {
			t.Fatalf("seed %d: accepted a reply that lacks a result", seed)
		}
		if _, err := decodeGetsReply(payload[:len(payload)-1], len(served)); err == nil {
			t.Fatalf("seed %d: accepted a truncated reply", seed)
		}
	}
}
