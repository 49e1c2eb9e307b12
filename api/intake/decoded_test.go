package intake

import (
	"bytes"
	"errors"
	"runtime"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

func times[T any](n int, element T) (all []T) {
	for range n {
		all = append(all, element)
	}
	return all
}

// allocated returns the bytes that f allocates.
func allocated(f func()) int64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return int64(after.TotalAlloc - before.TotalAlloc)
}

// TestDecodedSize compares the reservation with what the decoder allocates, for the densest requests.
func TestDecodedSize(t *testing.T) {
	const n = 20_000
	get := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("k")}}}
	nested := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Failure: times(100, get)}}}
	for name, m := range map[string]proto.Message{
		"comparisons": &pb.TxnRequest{Compare: times(n, &pb.Compare{})},
		"nested":      &pb.TxnRequest{Success: times(n/100, nested)},
		"filters":     &pb.WatchCreateRequest{Filters: times(n, pb.WatchCreateRequest_NODELETE)},
	} {
		var binary, json Decoded
		g, into := New(budget.New(1<<30)), m.ProtoReflect().New().Interface()
		data, _ := proto.Marshal(m)
		text, _ := protojson.Marshal(m)
		if err := errors.Join(binary.Reserve(g, data, into), json.ReserveJSON(g, text)); err != nil {
			t.Fatal(err)
		}
		need := allocated(func() { _ = proto.Unmarshal(data, into) })
		if got := min(binary.grant.Bytes(), json.grant.Bytes()); got < need {
			t.Errorf("%s: reserved %d bytes, but decoding takes %d", name, got, need)
		}
	}
}

func TestDecodedLimit(t *testing.T) {
	g := New(budget.New(16 << 20))
	reserve := func(d *Decoded, comparisons int) error {
		return d.Reserve(g, bytes.Repeat([]byte("\x0a\x00"), comparisons), &pb.TxnRequest{})
	}
	var first, second Decoded
	if err := reserve(&first, 100_000); err == nil || !strings.Contains(err.Error(), "--memory-limit") {
		t.Errorf("a request that can never fit: %v", err)
	}
	if err := reserve(&first, 44_000); err != nil {
		t.Fatal(err)
	}
	if err := reserve(&second, 30_000); !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
		t.Errorf("a request that does not fit now: %v", err)
	}
	if err := reserve(&second, 3000); err != nil {
		t.Errorf("a request that can wait for admission: %v", err)
	}
	first.Close()
	if err := reserve(&second, 44_000); err != nil {
		t.Errorf("after the first has ended: %v", err)
	}
	if second.Close(); reserve(&second, 3000) == nil || second.grant.Bytes() != 0 {
		t.Error("a call that has ended holds memory")
	}
}
