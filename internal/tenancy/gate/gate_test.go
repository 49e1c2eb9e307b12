package gate

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func gateOf(settings map[string][]byte) *Gate {
	return New(Deps{
		Fetch:         func(context.Context) (map[string][]byte, error) { return settings, nil },
		ReachesQuorum: func() bool { return true }, Save: func([]byte) {}, Changed: func() {},
	})
}

func TestAdmit(t *testing.T) {
	put := func(key string) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}}
	}
	del := func(key, end string) any { return &pb.DeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(end)} }
	nested := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Failure: []*pb.RequestOp{put("b1")}}}}
	closed, _ := json.Marshal([]Span{Prefix("b")})
	for request, want := range map[any]bool{
		put("b").GetRequestPut(): false, put("c").GetRequestPut(): true,
		del("b", ""): false, del("a", ""): true, del("a", "b"): true, del("a", "b0"): false, del("a", "\x00"): false, del("c", "\x00"): true,
		&pb.TxnRequest{Success: []*pb.RequestOp{put("a"), nested}}:           false,
		&pb.TxnRequest{Success: []*pb.RequestOp{put(StatePrefix), put("b")}}: true,
	} {
		g := gateOf(map[string][]byte{ClosedSetting + "x": closed})
		if g.AdmitNow(request) {
			t.Errorf("a node that has just started admits %v without asking", request)
		}
		if err := g.Admit(t.Context(), request, Root); (err == nil) != want || g.AdmitNow(request) != want {
			t.Errorf("%v: got %v, expected admission: %v", request, err, want)
		}
	}
}

func TestInvalidSettings(t *testing.T) {
	_, ordinaryTTL := ParseRelease([]byte(`{"leases":[{"id":1,"heldTTL":60}]}`))
	for i, err := range []error{
		ordinaryTTL, CheckSetting(ClosedSetting+"x", []byte("{")),
		CheckSetting(RevisionSetting, []byte("-1")), CheckSetting(RevisionSetting, []byte("9223372036854775807")),
	} {
		if err == nil {
			t.Errorf("value %d is accepted", i)
		}
	}
}

func TestFence(t *testing.T) {
	fence, _ := json.Marshal(Fence{[]Span{Prefix("b")}})
	settings, put := map[string][]byte{FenceSetting + "x": fence}, &pb.PutRequest{Key: []byte("b")}
	g := gateOf(settings)
	for range 2 {
		g.Update(nil, time.Now()) // a report from before the fence
	}
	if g.AdmitNow(put) || g.Acknowledge(put) == nil || g.Acknowledge(&pb.PutRequest{Key: []byte("c")}) != nil {
		t.Error("the fence does not cover exactly its keys")
	}
	clear(settings)
	if g.Admit(t.Context(), put, Root) != nil || g.Acknowledge(put) != nil {
		t.Error("the fence outlasts its setting")
	}
}
