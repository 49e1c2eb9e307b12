package api

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"
)

// limitWrites gives a node a quota of one write per second on the prefix /limited/.
func limitWrites(n *fakeNode) {
	q := quota.Quota{Prefix: "/limited/", Writes: 1}
	n.deps.Quotas = &quota.Table{}
	n.deps.Quotas.Update(&pontoonpb.PlacementReply{
		QuotaDigest: n.deps.Quotas.Digest() + 1,
		Quotas:      []*pontoonpb.QuotaState{{Quota: q.Setting(), Limits: q.Value(), WriteShare: 1}},
	})
}

// TestQuickWritesEverywhere: with a quota and the audit log, puts and Txns need no goroutine on the leader, on a
// follower, or on a node without a replica. Each has its record.
func TestQuickWritesEverywhere(t *testing.T) {
	fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
		txn := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put("k", "v")}}}}
		for _, id := range []ids.NodeID{1, 2, 4} {
			n := c.nodes[id]
			limitWrites(n)
			n.deps.Audit = newAuditLog(t)
			methods, records := fastPathCalls(t, n, Config{}), &auditReader{t: t, log: n.deps.Audit}
			n.get(t, get("k"))
			for name, req := range map[string]proto.Message{"Put": put("k", "v"), "Txn": txn} {
				call := newCall(context.Background(), t)
				if !methods["/etcdserverpb.KV/"+name].Begin(call, req) {
					t.Fatalf("node %v did not begin a %s", id, name)
				}
				if a := <-call.answers; a.err != nil || call.ran.Load() != 0 {
					t.Errorf("node %v, %s: error %v, %d goroutines", id, name, a.err, call.ran.Load())
				}
				if got := records.next(); len(got) != 1 || got[0].Method != "KV/"+name || got[0].Revision != int64(c.Current()) {
					t.Errorf("node %v, %s: recorded %+v", id, name, got)
				}
			}
		}
	})
}

// TestQuickWriteIsCountedOnce: a quota counts a write once, even if it is retried, and leaves a write that has
// to wait to the service.
func TestQuickWriteIsCountedOnce(t *testing.T) {
	fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
		n := c.nodes[1]
		limitWrites(n)
		q := fastPathNode(t, n, Config{})
		n.get(t, get("k"))
		n.OnWrite = func(rangegroup.Request) error {
			n.OnWrite = nil
			return &ids.NotAppendedError{}
		}
		call, begun := newCall(context.Background(), t), time.Now()
		if !q.Begin(call, put("/limited/k", "v")) {
			t.Fatal("a write within its quota was not begun")
		}
		if call.revision(""); time.Since(begun) > 100*time.Millisecond {
			t.Errorf("the retry has waited %v for the quota", time.Since(begun))
		}
		if q.Begin(newCall(context.Background(), t), put("/limited/k", "v")) {
			t.Error("a write beyond its quota was begun")
		}
	})
}

// TestQuickUnknownOutcomeIsRecorded: a write that may have had its effect is not checked again, which could
// turn its error into a refusal.
func TestQuickUnknownOutcomeIsRecorded(t *testing.T) {
	fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
		n := c.nodes[1]
		n.deps.Audit = newAuditLog(t)
		q := fastPathNode(t, n, Config{})
		n.get(t, get("k"))
		n.OnWrite = func(rangegroup.Request) error {
			n.learner = true // the interceptor would reject the put from now on
			return &ids.AmbiguousError{}
		}
		call := newCall(context.Background(), t)
		if !q.Begin(call, put("k", "v")) {
			t.Fatal("not begun")
		}
		call.revision("rpc error: code = Unavailable desc = etcdserver: request timed out, possibly due to previous leader failure")
		if got := (&auditReader{t: t, log: n.deps.Audit}).next(); len(got) != 1 || got[0].Outcome != audit.Unknown {
			t.Errorf("recorded %+v", got)
		}
	})
}

// everyOther samples every second call.
type everyOther struct{ draws atomic.Int32 }

func (s *everyOther) Sample(context.Context) bool { return s.draws.Add(1)%2 == 0 }

func (s *everyOther) WithDecision(ctx context.Context, traced bool) context.Context {
	return context.WithValue(ctx, s, traced)
}

// TestOnlyTracedCallsLeaveTheFastPath: the tracer sees the sampled calls and those that are not quick, each with
// the decision that was made for it.
func TestOnlyTracedCallsLeaveTheFastPath(t *testing.T) {
	c := newFakeCluster(t, 1)
	defer c.close()
	n, sampler, seen := c.nodes[1], &everyOther{}, make(chan any, 10)
	n.get(t, get("k"))
	s, err := NewServer(serving(ServerConfig{
		Sampler: sampler,
		TraceStream: func(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, h grpc.StreamHandler) error {
			return h(srv, ss)
		},
		Trace: func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
			seen <- ctx.Value(sampler)
			return h(ctx, req)
		},
	}), n.services)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Close() }()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go func() { _ = s.Serve(l) }()
	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	list := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z")}
	carried := carryOver(t.Context(), t, conn)
	for name, invoke := range map[string]func(method string, req, resp proto.Message) error{
		"plain":   func(method string, req, resp proto.Message) error { return conn.Invoke(t.Context(), method, req, resp) },
		"carried": func(method string, req, resp proto.Message) error { return carried.call(t, method, req, resp) },
	} {
		var got []string
		note := func(err error) {
			if err != nil {
				t.Fatal(err)
			}
			select {
			case decision := <-seen:
				got = append(got, fmt.Sprint(decision))
			default:
				got = append(got, "fast")
			}
		}
		for _, r := range []*pb.RangeRequest{get("k"), get("k"), list, list} {
			note(invoke(pb.KV_Range_FullMethodName, r, &pb.RangeResponse{}))
		}
		for range 2 {
			note(invoke(pb.KV_Put_FullMethodName, put("k", "v"), &pb.PutResponse{}))
		}
		if want := "[fast true false true fast true]"; fmt.Sprint(got) != want {
			t.Errorf("%s calls: the tracer saw %v, want %s", name, got, want)
		}
	}
}
