package router_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/protobuf/proto"
)

// The log line of a slow request has its keys, its ranges and the time of each phase. It never has values.
func TestSlowRequests(t *testing.T) {
	clienttest.Run(t, 3, []string{"g", "p"}, func(c *clienttest.Cluster) {
		core, logs := observer.New(zapcore.WarnLevel)
		n := c.Nodes[2]
		n.Open(router.Config{Logger: zap.New(core), SlowRequest: 20 * time.Millisecond})
		line := func() map[string]any {
			t.Helper()
			all := logs.TakeAll()
			if len(all) != 1 {
				t.Fatalf("%d lines", len(all))
			}
			fields := all[0].ContextMap()
			if text := fmt.Sprint(fields); strings.Contains(text, "secret") {
				t.Errorf("shows a value: %v", text)
			}
			return fields
		}
		n.Put(t, "a", "secret")
		if k := logs.Len(); k != 0 {
			t.Errorf("%d lines about quick requests", k)
		}
		c.LockKey("a", 1, clienttest.Soon(50*time.Millisecond))
		n.Get(t, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte{0}})
		f := line()
		if fmt.Sprint(f["keys"], f["ranges"]) != `[["a", end)] [3 4 5]` ||
			f["waited_for_txn"] != 50*time.Millisecond ||
			f["waited_for_claim"] != time.Duration(0) {
			t.Errorf("%v", f)
		}
		c.Lead(3, 0)
		time.AfterFunc(50*time.Millisecond, func() { c.Lead(3, 1) })
		n.Put(t, strings.Repeat("a", 100), "secret")
		f = line()
		if f["keys"].([]any)[0] != `"`+strings.Repeat("a", 64)+`"… (100 bytes)` ||
			f["retrying"].(time.Duration) < 50*time.Millisecond ||
			f["in_lane"] != time.Duration(0) || f["value_bytes"] != int64(6) {
			t.Errorf("%v", f)
		}
		n.Txner = slowTxner{}
		req := &pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte("c\x00")}}}
		for _, k := range []string{"a", "b", "q", "r"} {
			req.Success = append(req.Success, opPut(k))
		}
		if _, err := n.Txn(context.Background(), req); err != nil {
			t.Fatal(err)
		}
		f = line()
		if fmt.Sprint(f["keys"]) != `["c\x00" "a" "b" "q"]` || f["of_keys"] != int64(5) ||
			f["in_transaction"] != 30*time.Millisecond {
			t.Errorf("%v", f)
		}
	})
}

// A read that its caller ends early has not failed.
func TestSlowReadEndedEarly(t *testing.T) {
	clienttest.Run(t, 3, nil, func(c *clienttest.Cluster) {
		n := c.Nodes[2]
		n.Open(router.Config{SlowRequest: 20 * time.Millisecond})
		n.Put(t, "a", "1")
		for cause, want := range map[error]string{fs.SkipAll: "", errors.New("broken"): "broken"} {
			_, err := n.Client.ReadPieces(context.Background(), &pb.RangeRequest{Key: []byte("a")}, 1<<10, func([]*mvccpb.KeyValue) error {
				time.Sleep(30 * time.Millisecond)
				return cause
			})
			if got := n.Client.Slow()[0].Error; got != want || !errors.Is(err, cause) {
				t.Errorf("%v: returned %v and logged %q, want %q logged", cause, err, got, want)
			}
		}
	})
}

// A list that is read in pieces has the phases of all of them.
func TestSlowListInPieces(t *testing.T) {
	clienttest.Run(t, 3, []string{"g", "p"}, func(c *clienttest.Cluster) {
		n := c.Nodes[2]
		n.Open(router.Config{SlowRequest: 20 * time.Millisecond})
		n.Put(t, "a", "1")
		n.Put(t, "q", "1")
		c.LockKey("h", 1, clienttest.Soon(50*time.Millisecond))
		all := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte{0}}
		_, err := n.Client.ReadPieces(context.Background(), all, 1<<10, func([]*mvccpb.KeyValue) error {
			time.Sleep(10 * time.Millisecond)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		const want = "waiting for a transaction 40ms range 4 node 2; encoding the response 20ms range 0 node 0"
		if got := texts(n.Client.Slow()[0]); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	})
}

type slowTxner struct{ fakeTxner }

func (s slowTxner) Execute(ctx context.Context, op proto.Message, spans eval.Spans) (proto.Message, error) {
	time.Sleep(30 * time.Millisecond)
	return (&s.fakeTxner).Execute(ctx, op, spans)
}

// tracer traces all requests.
type tracer struct{ got []*pontoonpb.SlowRequest }

func (t *tracer) Traces(context.Context) bool   { return true }
func (t *tracer) Header(context.Context) []byte { return []byte("trace") }
func (t *tracer) Parts(_ context.Context, _ time.Time, r *pontoonpb.SlowRequest) {
	t.got = append(t.got, r)
}

// texts prints the parts of a request.
func texts(r *pontoonpb.SlowRequest) string {
	var out []string
	for _, p := range r.Parts {
		took := time.Duration(p.TookUs) * time.Microsecond
		out = append(out, fmt.Sprintf("%s %v range %d node %d", p.Text, took, p.RangeId, p.Node))
	}
	return strings.Join(out, "; ")
}

// The last slow requests are kept, each with its parts and where most of their time went. A trace gets the
// same parts, also of quick requests.
func TestSlowParts(t *testing.T) {
	clienttest.Run(t, 3, []string{"g", "p"}, func(c *clienttest.Cluster) {
		traced := &tracer{}
		n := c.Nodes[2]
		n.Open(router.Config{SlowRequest: 20 * time.Millisecond, Tracer: traced})
		check := func(want string) {
			t.Helper()
			r := n.Client.Slow()[0]
			if got := texts(r); got != want || r != traced.got[len(traced.got)-1] {
				t.Errorf("got  %s\nwant %s", got, want)
			}
		}
		n.Put(t, "a", "secret")
		if k := len(n.Client.Slow()); k != 0 || len(traced.got) != 1 {
			t.Errorf("%d quick requests are kept, %d traced", k, len(traced.got))
		}
		c.LockKey("h", 1, clienttest.Soon(50*time.Millisecond))
		n.Get(t, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte{0}})
		check("waiting for a transaction 50ms range 4 node 2")
		c.Lead(3, 0)
		time.AfterFunc(50*time.Millisecond, func() { c.Lead(3, 1) })
		n.Put(t, strings.Repeat("a", 2000), "secret")
		if r := n.Client.Slow()[0]; !strings.HasPrefix(texts(r), "failed attempts: ") || len(r.Key) != 1<<10 {
			t.Errorf("a key of %d bytes: %s", len(r.Key), texts(r))
		}
		n.Txner = slowTxner{}
		for i := range 300 {
			req := &pb.TxnRequest{Success: []*pb.RequestOp{opPut(fmt.Sprintf("a%03d", i)), opPut("q")}}
			if _, err := n.Txn(context.Background(), req); err != nil {
				t.Fatal(err)
			}
		}
		check("transaction over several ranges 30ms range 3 node 0")
		all := n.Client.Slow()
		if len(all) != 256 || string(all[0].Key) != "a299" || string(all[255].Key) != "a044" {
			t.Errorf("%d requests from %s to %s", len(all), all[0].Key, all[len(all)-1].Key)
		}
		if strings.Contains(fmt.Sprint(all), "secret") {
			t.Error("a value is kept")
		}
	})
}

// TestSlowLogIsLimited: under overload, most slow requests are only counted.
func TestSlowLogIsLimited(t *testing.T) {
	clienttest.Run(t, 3, nil, func(c *clienttest.Cluster) {
		core, logs := observer.New(zap.WarnLevel)
		n, reg := c.Nodes[1], prometheus.NewRegistry()
		n.Open(router.Config{SlowRequest: time.Millisecond, Logger: zap.New(core), Registerer: reg})
		delayClaims(n, time.Millisecond)
		for range 1000 {
			n.Get(t, get("k"))
		}
		if got := logs.Len(); got < 256+9 || got > 256+11 {
			t.Errorf("%d slow requests were logged in a second, want a burst of 256 and ten more", got)
		}
		families, _ := reg.Gather()
		for _, f := range families {
			if got := f.Metric[0].Counter.GetValue(); f.GetName() == "pontoon_router_slow_requests_total" && got != 1000 {
				t.Errorf("%v slow requests were counted, want 1000", got)
			}
		}
	})
}
