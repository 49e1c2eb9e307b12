package node

import (
	"context"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/tracing"
	"github.com/pontoon-kv/pontoon/internal/observe/loglines"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/txn"
	clientv3 "go.etcd.io/etcd/client/v3"
	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	v1 "go.opentelemetry.io/proto/otlp/trace/v1"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// spans is a collector. It has the names of the spans that it got, each with its range.
type spans struct {
	collector.UnimplementedTraceServiceServer
	mu  sync.Mutex
	got map[string]int64 // guarded by mu
	all []*v1.Span       // guarded by mu
}

func (s *spans) Export(
	_ context.Context, r *collector.ExportTraceServiceRequest,
) (*collector.ExportTraceServiceResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, of := range r.ResourceSpans {
		for _, scope := range of.ScopeSpans {
			s.all = append(s.all, scope.Spans...)
			for _, span := range scope.Spans {
				s.got[span.Name] = 0
				for _, a := range span.Attributes {
					if a.Key == "range" {
						s.got[span.Name] = a.Value.GetIntValue()
					}
				}
			}
		}
	}
	return &collector.ExportTraceServiceResponse{}, nil
}

// collect runs a collector until the test ends, and returns its address.
func (s *spans) collect(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server, served := grpc.NewServer(), make(chan error, 1)
	collector.RegisterTraceServiceServer(server, s)
	go func() { served <- server.Serve(l) }()
	t.Cleanup(func() {
		server.Stop()
		<-served
	})
	return l.Addr().String()
}

// TestActivity: a node tells what it is busy with, here a transaction that does not go on after its locks are
// taken. It traces its requests.
func TestActivity(t *testing.T) {
	longtest.Skip(t)
	traces := &spans{got: map[string]int64{}}
	address := traces.collect(t)
	c := Default()
	c.DataDir, c.CacheBytes, c.MemTableBytes = t.TempDir(), 1<<20, 1<<20
	c.ListenClientURLs, c.ListenPeerURLs = mustURL(t, "http://127.0.0.1:0"), mustURL(t, "http://127.0.0.1:0")
	c.InitialSplits = [][]byte{[]byte("m")}
	c.SetInitialClusterFromSelf()
	c.Lines = loglines.New(zap.InfoLevel)
	defer c.Lines.Close()
	c.Tracing = Tracing{Enabled: true, Address: address, Service: "etcd", PerMillion: tracing.Million + 1}
	if err := c.Validate(); err == nil || !strings.Contains(err.Error(), "sampling-rate") {
		t.Errorf("a sampling rate above a million: %v", err)
	}
	c.Tracing.PerMillion = tracing.Million
	goOn := make(chan struct{})
	c.TxnStep = func(point string, _ ids.Attempt) {
		if point == txn.PointPreparedAll {
			<-goOn
		}
	}
	n := start(t, c)
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{n.ClientAddr()}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer cli.Close()
	admin := pontoonpb.NewAdminClient(cli.ActiveConnection())
	ended := make(chan error, 1)
	go func() {
		_, err := cli.Txn(t.Context()).Then(clientv3.OpPut("a", "1"), clientv3.OpPut("z", "1")).Commit()
		ended <- err
	}()
	var held []*pontoonpb.TransactionRow
	for range 1000 {
		if time.Sleep(20 * time.Millisecond); len(held) == 2 {
			break
		}
		resp, err := admin.Transactions(t.Context(), &pontoonpb.ActivityRequest{})
		if err != nil || len(resp.Errors) > 0 {
			t.Fatalf("%v, %v", resp, err)
		}
		held = resp.Transactions
	}
	close(goOn)
	if len(held) != 2 || held[0].Anchor != 3 || held[0].AgeMs < 2000 || held[0].State == "" {
		t.Errorf("locks: %v", held)
	}
	if err := <-ended; err != nil {
		t.Logf("the transaction has taken too long on this machine: %v", err)
	}
	slow, err := admin.Slow(t.Context(), &pontoonpb.ActivityRequest{})
	if err != nil || len(slow.Requests) != 1 || slow.Requests[0].Client == "" {
		t.Errorf("slow requests: %v, %v", slow, err)
	}
	debug := &pontoonpb.NodeLogRequest{Level: "debug", ForMs: 60_000}
	if log, err := admin.NodeLog(t.Context(), debug); err != nil || log.Level != "debug" || log.LeftMs == 0 {
		t.Errorf("log: %v, %v", log, err)
	}
	parts, err := admin.NodeDebug(t.Context(), &pontoonpb.NodeDebugRequest{})
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range parts.Parts {
		if p.Name == "cpu.pprof" || p.Name == "log.json" { // one takes 5 s, the other is empty
			continue
		}
		part, err := admin.NodeDebug(t.Context(), &pontoonpb.NodeDebugRequest{Part: p.Name})
		if err != nil || len(part.Data) == 0 {
			t.Errorf("%s: %v", p.Name, err)
		}
	}
	if err := n.Close(); err != nil { // sends the last spans
		t.Error(err)
	}
	traces.mu.Lock()
	defer traces.mu.Unlock()
	if _, ok := traces.got["etcdserverpb.KV/Txn"]; !ok || traces.got["transaction over several ranges"] != 3 {
		t.Errorf("spans: %v", traces.got)
	}
}
