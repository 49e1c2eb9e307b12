// Package tracing sends traces of requests to an OpenTelemetry collector, as etcd does. A trace has a span
// for the call, and one for each of its phases.
//
// Whether a call is traced is decided before anything is recorded, so the other calls cost next to nothing.
package tracing

import (
	"bytes"
	"context"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/stats"
	"google.golang.org/protobuf/encoding/protowire"
)

// Million is the sampling rate at which every call is traced.
const Million = 1_000_000

// closeMax limits the time for sending the last spans, in case the collector is unreachable.
const closeMax = time.Second

// Config has the values of etcd's flags --distributed-tracing-….
type Config struct {
	Address string // of the collector, host and port
	// Service is the same for all nodes of a cluster. Instance identifies this node, and may be empty.
	Service, Instance string
	// PerMillion is how many of a million calls are traced. A client's own sampling decision takes precedence.
	PerMillion int
	Logger     *zap.Logger
}

// Tracer traces calls. Its methods may be called concurrently. Close and Serve also work on a nil Tracer.
type Tracer struct {
	cfg      Config
	provider *sdk.TracerProvider
	tracer   trace.Tracer
	calls    stats.Handler // makes the spans of calls
	traced   atomic.Int64  // traced calls in flight
}

// New returns a Tracer. It does not wait for the collector: spans are dropped while that is unreachable.
func New(ctx context.Context, cfg Config) (*Tracer, error) {
	exporter, err := otlptracegrpc.New(ctx, otlptracegrpc.WithInsecure(),
		otlptracegrpc.WithEndpoint(cfg.Address))
	if err != nil {
		return nil, err
	}
	about := []attribute.KeyValue{attribute.String("service.name", cfg.Service)}
	if cfg.Instance != "" {
		about = append(about, attribute.String("service.instance.id", cfg.Instance))
	}
	t := &Tracer{cfg: cfg, provider: sdk.NewTracerProvider(
		sdk.WithBatcher(reporting{exporter, cfg.Logger}), sdk.WithResource(resource.NewSchemaless(about...)),
		sdk.WithSampler(sdk.AlwaysSample()), // only sampled calls reach the SDK
	)}
	t.tracer = t.provider.Tracer("github.com/pontoon-kv/pontoon")
	t.calls = otelgrpc.NewServerHandler(otelgrpc.WithTracerProvider(t.provider),
		otelgrpc.WithPropagators(propagation.NewCompositeTextMapPropagator(
			propagation.TraceContext{}, propagation.Baggage{},
		)))
	return t, nil
}

// Close flushes the remaining spans, if the collector responds soon.
func (t *Tracer) Close() error {
	if t == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), closeMax)
	defer cancel()
	if err := t.provider.Shutdown(ctx); err != nil {
		t.cfg.Logger.Warn("failed to export the remaining traces", zap.Error(err))
	}
	return nil
}

// Unary is an interceptor that traces calls. gRPC's usual mechanism, a stats.Handler, would cost every call 19
// allocations.
func (t *Tracer) Unary(
	ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler,
) (resp any, err error) {
	if !t.wants(ctx) {
		return handle(ctx, req)
	}
	ctx, end := t.begin(ctx, info.FullMethod)
	defer func() { end(err) }()
	return handle(ctx, req)
}

// Stream is an interceptor that traces streams.
func (t *Tracer) Stream(
	srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler,
) (err error) {
	if !t.wants(ss.Context()) {
		return handle(srv, ss)
	}
	ctx, end := t.begin(ss.Context(), info.FullMethod)
	defer func() { end(err) }()
	return handle(srv, tracedStream{ss, ctx})
}

type tracedStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s tracedStream) Context() context.Context { return s.ctx }

// begin starts the span of a call.
func (t *Tracer) begin(ctx context.Context, method string) (traced context.Context, end func(error)) {
	t.traced.Add(1)
	begun := time.Now()
	traced = t.calls.TagRPC(ctx, &stats.RPCTagInfo{FullMethodName: method})
	return traced, func(err error) {
		t.calls.HandleRPC(traced, &stats.End{BeginTime: begun, EndTime: time.Now(), Error: err})
		t.traced.Add(-1)
	}
}

// Traces reports whether the call that ctx belongs to is traced.
func (t *Tracer) Traces(ctx context.Context) bool {
	return t.traced.Load() > 0 && trace.SpanFromContext(ctx).IsRecording()
}

// Parts adds the phases of a request to its trace. Only their durations are known, so their spans are placed back to
// back from the start of the request.
func (t *Tracer) Parts(ctx context.Context, begun time.Time, r *pontoonpb.SlowRequest) {
	call := trace.SpanFromContext(ctx)
	call.SetAttributes(attribute.String("key", string(r.Key)),
		attribute.String("range_end", string(r.RangeEnd)))
	if r.Error != "" {
		call.SetStatus(codes.Error, r.Error)
	}
	for _, p := range r.Parts {
		_, span := t.tracer.Start(ctx, p.Text, trace.WithTimestamp(begun), trace.WithAttributes(
			attribute.Int64("range", int64(p.RangeId)), attribute.String("node", ids.NodeID(p.Node).String()),
		))
		begun = begun.Add(time.Duration(p.TookUs) * time.Microsecond)
		span.End(trace.WithTimestamp(begun))
	}
}

// headerLength is the length of a Header: a trace ID and a span ID.
const headerLength = 16 + 8

// Header returns the trace context that Serve reads on another node, or nil if the call is not traced.
func (t *Tracer) Header(ctx context.Context) []byte {
	if !t.Traces(ctx) {
		return nil
	}
	of := trace.SpanContextFromContext(ctx)
	traceID, spanID := of.TraceID(), of.SpanID()
	return append(traceID[:], spanID[:]...)
}

// Handler serves calls of other nodes.
type Handler = func(from ids.NodeID, payload []byte, reply func([]byte, error))

// The fields of pontoonpb.RangeCall that Serve reads: the first two, if the call is traced.
const (
	callTrace protowire.Number = 12
	callRange protowire.Number = 1
)

// Serve wraps a handler of RangeCalls. For each traced call, it adds a span from the arrival to the response.
func (t *Tracer) Serve(handle Handler) Handler {
	if t == nil {
		return handle
	}
	first := protowire.AppendTag(nil, callTrace, protowire.BytesType)
	return func(from ids.NodeID, payload []byte, reply func([]byte, error)) {
		if !bytes.HasPrefix(payload, first) {
			handle(from, payload, reply)
			return
		}
		header, n := protowire.ConsumeBytes(payload[len(first):])
		if n < 0 || len(header) != headerLength {
			handle(from, payload, reply) // which rejects a malformed call
			return
		}
		id := uint64(0)
		if num, _, n2 := protowire.ConsumeTag(payload[len(first)+n:]); n2 > 0 && num == callRange {
			id, _ = protowire.ConsumeVarint(payload[len(first)+n+n2:])
		}
		_, span := t.tracer.Start(trace.ContextWithRemoteSpanContext(context.Background(),
			trace.NewSpanContext(trace.SpanContextConfig{
				TraceID: trace.TraceID(
					header[:16],
				), SpanID: trace.SpanID(header[16:]), TraceFlags: trace.FlagsSampled,
			})), "range on another node", trace.WithAttributes(attribute.Int64("range", int64(id))))
		handle(from, payload, func(b []byte, err error) {
			if err != nil {
				span.SetStatus(codes.Error, err.Error())
			}
			span.End()
			reply(b, err)
		})
	}
}

type decisionKey struct{}

// WithDecision returns a context in which the interceptors use a result of Sample, instead of sampling again.
func (t *Tracer) WithDecision(ctx context.Context, traced bool) context.Context {
	return context.WithValue(ctx, decisionKey{}, traced)
}

// wants reports whether a call is traced.
func (t *Tracer) wants(ctx context.Context) bool {
	if traced, decided := ctx.Value(decisionKey{}).(bool); decided {
		return traced
	}
	return t.Sample(ctx)
}

// Sample decides whether a call is traced. A client's own sampling decision takes precedence.
func (t *Tracer) Sample(ctx context.Context) bool {
	if v := metadata.ValueFromIncomingContext(ctx, "traceparent"); len(v) > 0 {
		of := propagation.TraceContext{}.Extract(ctx, propagation.MapCarrier{"traceparent": v[0]})
		if parent := trace.SpanContextFromContext(of); parent.IsValid() {
			return parent.IsSampled()
		}
	}
	return rand.N(Million) < t.cfg.PerMillion
}

// reporting logs export errors, which OpenTelemetry would print to standard error.
type reporting struct {
	sdk.SpanExporter
	log *zap.Logger
}

// ExportSpans implements sdk.SpanExporter.
func (r reporting) ExportSpans(ctx context.Context, spans []sdk.ReadOnlySpan) error {
	if err := r.SpanExporter.ExportSpans(ctx, spans); err != nil {
		r.log.Warn("failed to export traces to the collector", zap.Int("spans", len(spans)),
			zap.Error(err))
	}
	return nil
}
