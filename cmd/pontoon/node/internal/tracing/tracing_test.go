package tracing

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/testport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	v1 "go.opentelemetry.io/proto/otlp/trace/v1"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// sink is a collector.
type sink struct {
	collector.UnimplementedTraceServiceServer
	mu    sync.Mutex
	spans []*v1.Span
	about map[string]string // the resource of the last spans
}

func (s *sink) Export(
	_ context.Context, r *collector.ExportTraceServiceRequest,
) (*collector.ExportTraceServiceResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, rs := range r.ResourceSpans {
		s.about = map[string]string{}
		for _, a := range rs.Resource.Attributes {
			s.about[a.Key] = a.Value.GetStringValue()
		}
		for _, ss := range rs.ScopeSpans {
			s.spans = append(s.spans, ss.Spans...)
		}
	}
	return &collector.ExportTraceServiceResponse{}, nil
}

// serve runs a gRPC server until the test ends, and returns its address.
func serve(t testing.TB, s *grpc.Server) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- s.Serve(l) }()
	t.Cleanup(func() {
		s.Stop()
		<-served
	})
	return l.Addr().String()
}

// checker is a service whose calls have parts.
type checker struct {
	healthpb.HealthServer
	t *Tracer
}

func (c checker) Check(
	ctx context.Context,
	r *healthpb.HealthCheckRequest,
) (*healthpb.HealthCheckResponse, error) {
	if c.t.Traces(ctx) {
		c.t.Parts(ctx, time.Now().Add(-3*time.Second), &pontoonpb.SlowRequest{
			Key: []byte("/a"), RangeEnd: []byte("/b"), Parts: []*pontoonpb.SlowPart{
				{Text: "wait", TookUs: 2_000_000, RangeId: 7, Node: 10}, {Text: "read", TookUs: 1_000_000},
			},
		})
	}
	return c.HealthServer.Check(ctx, r)
}

// calls makes calls to a traced server, and returns the spans that the collector got.
func calls(t *testing.T, perMillion, n int, parent string) *sink {
	t.Helper()
	got := &sink{}
	c := grpc.NewServer()
	collector.RegisterTraceServiceServer(c, got)
	tracer, err := New(t.Context(), Config{
		Address: serve(t, c), Service: "etcd", Instance: "n1", PerMillion: perMillion, Logger: zap.NewNop(),
	})
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer(grpc.UnaryInterceptor(tracer.Unary))
	healthpb.RegisterHealthServer(s, checker{health.NewServer(), tracer})
	conn, err := grpc.NewClient(serve(t, s), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx := t.Context()
	if parent != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "traceparent", parent)
	}
	for range n {
		if _, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{}); err != nil {
			t.Fatal(err)
		}
	}
	s.GracefulStop() // the spans end after the answers
	if err := tracer.Close(); err != nil {
		t.Fatal(err)
	}
	if left := tracer.traced.Load(); left != 0 {
		t.Errorf("%d calls still count as traced", left)
	}
	return got
}

// A trace has the call and its parts, one after the other, below it.
func TestParts(t *testing.T) {
	got := calls(t, Million, 1, "")
	if fmt.Sprint(got.about) != "map[service.instance.id:n1 service.name:etcd]" {
		t.Errorf("from %v", got.about)
	}
	span := func(name string) *v1.Span {
		t.Helper()
		i := slices.IndexFunc(got.spans, func(s *v1.Span) bool { return s.Name == name })
		if i < 0 {
			t.Fatalf("there is no span %s among %v", name, got.spans)
		}
		return got.spans[i]
	}
	call, wait, read := span("grpc.health.v1.Health/Check"), span("wait"), span("read")
	for _, s := range []*v1.Span{wait, read} {
		if string(s.ParentSpanId) != string(call.SpanId) || string(s.TraceId) != string(call.TraceId) {
			t.Errorf("%s does not belong to its call", s.Name)
		}
	}
	if took := wait.EndTimeUnixNano - wait.StartTimeUnixNano; took != 2e9 ||
		read.StartTimeUnixNano != wait.EndTimeUnixNano {
		t.Errorf("wait takes %d ns, and read begins %d ns later", took,
			read.StartTimeUnixNano-wait.EndTimeUnixNano)
	}
	var text string
	for _, a := range append(call.Attributes, wait.Attributes...) {
		text += a.Key + "=" + a.Value.GetStringValue() + fmt.Sprint(a.Value.GetIntValue()) + " "
	}
	for _, want := range []string{"key=/a0 ", "range_end=/b0 ", "range=7 ", "node=a0 "} {
		if !strings.Contains(text, want) {
			t.Errorf("%q is not among %s", want, text)
		}
	}
}

// A call to another node adds to the trace that its header names.
func TestServe(t *testing.T) {
	got := &sink{}
	c := grpc.NewServer()
	collector.RegisterTraceServiceServer(c, got)
	tracer, err := New(t.Context(), Config{
		Address: serve(t, c), Service: "etcd", PerMillion: Million, Logger: zap.NewNop(),
	})
	if err != nil {
		t.Fatal(err)
	}
	served := 0
	handle := tracer.Serve(func(_ ids.NodeID, _ []byte, reply func([]byte, error)) {
		served++
		reply([]byte("answer"), nil)
	})
	call := func(header []byte) {
		t.Helper()
		payload, err := proto.Marshal(&pontoonpb.RangeCall{RangeId: 7, Generation: 3})
		if err != nil {
			t.Fatal(err)
		}
		if len(header) > 0 {
			field := protowire.AppendTag(nil, callTrace, protowire.BytesType)
			payload = append(protowire.AppendBytes(field, header), payload...)
		}
		handle(2, payload, func(b []byte, err error) {
			if string(b) != "answer" || err != nil {
				t.Errorf("%q, %v", b, err)
			}
		})
	}
	ctx, span := tracer.tracer.Start(t.Context(), "call")
	tracer.traced.Add(1)
	header := tracer.Header(ctx)
	call(header)
	call(nil)
	call(header[1:])
	span.End()
	if err := tracer.Close(); err != nil || served != 3 {
		t.Errorf("%d calls were served, %v", served, err)
	}
	if len(got.spans) != 2 || string(got.spans[0].ParentSpanId) != string(got.spans[1].SpanId) ||
		got.spans[0].Attributes[0].Value.GetIntValue() != 7 {
		t.Errorf("%v", got.spans)
	}
	if tracer.Header(t.Context()) != nil {
		t.Error("a request that is not traced has a header")
	}
}

// The rate decides which calls are traced, unless their client traces them.
func TestSampling(t *testing.T) {
	const of = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-"
	for _, tc := range []struct {
		rate   int
		parent string
		spans  int // of ten calls
	}{
		{0, "", 0}, {Million, "", 30}, {0, of + "01", 30}, {Million, of + "00", 0}, {Million, "nonsense", 30},
	} {
		t.Run(fmt.Sprint(tc.rate, tc.parent), func(t *testing.T) {
			if got := calls(t, tc.rate, 10, tc.parent); len(got.spans) != tc.spans {
				t.Errorf("%d spans, want %d", len(got.spans), tc.spans)
			}
		})
	}
}

// A collector that is not there costs nothing but a line in the log.
func TestNoCollector(t *testing.T) {
	core, log := observer.New(zap.WarnLevel)
	tracer, err := New(t.Context(), Config{
		Address: testport.Addr(t), Service: "etcd", PerMillion: Million, Logger: zap.New(core),
	})
	if err != nil {
		t.Fatal(err)
	}
	_, span := tracer.tracer.Start(t.Context(), "a span")
	span.End()
	begun := time.Now()
	if err := tracer.Close(); err != nil || time.Since(begun) > 10*closeMax {
		t.Errorf("%v after %v", err, time.Since(begun))
	}
	if log.Len() == 0 {
		t.Error("the log does not say that traces are lost")
	}
}

// TestDecisionStands: a call that was sampled before is not sampled again.
func TestDecisionStands(t *testing.T) {
	for rate, traced := range map[int]bool{0: true, Million: false} {
		tracer := &Tracer{cfg: Config{PerMillion: rate}}
		if got := tracer.wants(tracer.WithDecision(t.Context(), traced)); got != traced {
			t.Errorf("at the rate %d, the decision %v became %v", rate, traced, got)
		}
	}
}
