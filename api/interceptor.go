package api

import (
	"context"
	"runtime/debug"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/api/connlimit"
	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/internal/text/nodenames"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// interceptor handles every call first: it checks the metadata, applies the client's namespace, lets the guard decide
// whether the client may make the call, counts it, and catches panics.
type interceptor struct {
	svc     *Services
	log     *zap.Logger
	metrics *callMetrics
	methods sync.Map // full method → *methodMetrics
	leaders leaderGuard
	conns   *connlimit.Limiter
}

// methodMetrics are one method's rule and series, looked up once.
type methodMetrics struct {
	rule     *guard.Rule
	labels   []string // type, service, method
	started  prometheus.Counter
	ok       prometheus.Counter
	received prometheus.Counter  // messages
	sent     prometheus.Counter  // messages
	requests prometheus.Observer // nil: a stream, or a method that takes long by design
	handling prometheus.Observer // nil: not wanted
	audited  bool                // the audit log has the calls that succeed, too
}

func newInterceptor(svc *Services, log *zap.Logger, m *callMetrics) *interceptor {
	conns := connlimit.New(svc.memory, svc.quotas.table, svc.guard, svc.limited)
	return &interceptor{svc: svc, log: log, metrics: m, leaders: leaderGuard{svc: svc}, conns: conns}
}

// method returns what is known of a method, or an error if there is no rule for it.
func (in *interceptor) method(kind, full string) (*methodMetrics, error) {
	if m, ok := in.methods.Load(full); ok {
		return m.(*methodMetrics), nil
	}
	rule := guard.RuleOf(full)
	if rule == nil {
		return nil, guard.NoRule(full)
	}
	service, method, _ := strings.Cut(strings.TrimPrefix(full, "/"), "/")
	labels := []string{kind, service, method}
	m := &methodMetrics{
		rule:     rule,
		labels:   labels,
		started:  in.metrics.started.WithLabelValues(labels...),
		ok:       in.metrics.handled.WithLabelValues(kind, service, method, codes.OK.String()),
		received: in.metrics.received.WithLabelValues(labels...),
		sent:     in.metrics.sent.WithLabelValues(labels...),
		audited:  in.svc.audit.Wants(&audit.Call{Method: full}),
	}
	if kind == "unary" && !takesLong[full] {
		m.requests = in.metrics.requests.WithLabelValues(service, method)
	}
	if in.metrics.handling != nil {
		m.handling = in.metrics.handling.WithLabelValues(labels...)
	}
	got, _ := in.methods.LoadOrStore(full, m)
	return got.(*methodMetrics), nil
}

func (in *interceptor) unary(
	ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
) (any, error) {
	return in.serve(ctx, in.svc.translate(ctx, req), info.FullMethod, time.Now(), handler)
}

// serve handles a unary call that has begun at a time.
func (in *interceptor) serve(
	ctx context.Context, t translation, method string, begun time.Time, handler grpc.UnaryHandler,
) (resp any, err error) {
	m, err := in.method("unary", method)
	if err != nil {
		return nil, err
	}
	var by auditedClient
	if m.audited || in.svc.audit.WantsRead(t.prefix.ForAudit(t.full)) {
		if !in.svc.audit.Enter() {
			return nil, errAuditSealed
		}
		defer in.svc.audit.Leave()
		handler = in.svc.notingClient(method, &by, handler)
	}
	m.started.Inc()
	defer func() {
		if p := recover(); p != nil {
			resp, err = nil, in.panicked(method, p)
		}
		if in.countUnary(m, begun, resp, err); proposalFailed(t.full, err) {
			in.metrics.failed.Inc()
		}
		in.attribute(ctx, t.full, resp, err)
		in.svc.record(ctx, method, by, t.prefix.ForAudit(t.full), t.prefix.ForAudit(resp), err)
	}()
	client, err := in.check(ctx, method)
	if err != nil {
		return nil, err
	}
	client.unary.Inc()
	if in.svc.cluster.Learner() && !learnerServes(method, t.full) && in.svc.stillLearner(ctx) {
		return nil, rpctypes.ErrGRPCNotSupportedForLearner
	}
	resp, err = in.svc.serveTranslated(ctx, method, m.rule, &t, handler)
	return resp, in.svc.withNodeNames(ctx, err)
}

// withNodeNames returns an error with the names of nodes instead of their IDs.
func (svc *Services) withNodeNames(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	st := status.Convert(err)
	named := nodenames.Replace(st.Message(), func(id ids.NodeID) string { return svc.admin.NodeName(ctx, id) })
	if named == st.Message() {
		return err
	}
	renamed := st.Proto()
	renamed.Message = named
	return status.ErrorProto(renamed)
}

func (in *interceptor) stream(
	srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler,
) (err error) {
	m, err := in.method(callType(info.IsClientStream, info.IsServerStream), info.FullMethod)
	if err != nil {
		return err
	}
	var by auditedClient
	if m.audited {
		if !in.svc.audit.Enter() {
			return errAuditSealed
		}
		defer in.svc.audit.Leave()
	}
	m.started.Inc()
	begun, prefix := time.Now(), in.svc.guard.Namespace(ss.Context())
	ss = &meteredStream{ss, m, in}
	kept := &recorded{ServerStream: ss, svc: in.svc, method: info.FullMethod, prefix: prefix, audited: m.audited}
	if !info.IsClientStream {
		ss = kept
	}
	defer func() {
		if p := recover(); p != nil {
			err = in.panicked(info.FullMethod, p)
		}
		in.count(m, begun, err)
		in.attribute(ss.Context(), kept.req, nil, err)
		kept.end(by, err)
	}()
	client, err := in.check(ss.Context(), info.FullMethod)
	if client != nil { // etcd also counts the streams that it rejects for lack of a leader
		client.stream.Inc()
	}
	if err != nil {
		return err
	}
	if in.svc.cluster.Learner() && !learnerServes(info.FullMethod, nil) && in.svc.stillLearner(ss.Context()) {
		return rpctypes.ErrGRPCNotSupportedForLearner
	}
	handle := func(ss grpc.ServerStream) error {
		return in.conns.Stream(ss, info.FullMethod, func(ss grpc.ServerStream) error {
			return in.svc.streamTranslated(ss, info.FullMethod, prefix, func(ss grpc.ServerStream) error {
				guarded := in.svc.guard.Stream(ss, m.rule, !info.IsClientStream)
				if m.audited {
					guarded = &notingStream{ServerStream: guarded, svc: in.svc, by: &by}
				}
				return handler(srv, guarded)
			})
		})
	}
	if wantsLeader(ss.Context()) {
		return in.leaders.guard(ss, handle)
	}
	return handle(ss)
}

// countUnary counts a unary call that has ended.
func (in *interceptor) countUnary(m *methodMetrics, begun time.Time, resp any, err error) {
	m.received.Inc()
	if err == nil {
		m.sent.Inc()
		in.metrics.done.count(resp)
	}
	in.count(m, begun, err)
}

// meteredStream counts the messages of a stream.
type meteredStream struct {
	grpc.ServerStream
	m  *methodMetrics
	in *interceptor
}

// RecvMsg implements grpc.ServerStream.
func (s *meteredStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if err == nil {
		s.m.received.Inc()
	}
	return err
}

// SendMsg implements grpc.ServerStream.
func (s *meteredStream) SendMsg(m any) error {
	s.in.attribute(s.Context(), nil, m, nil)
	err := s.ServerStream.SendMsg(m)
	if err == nil {
		s.m.sent.Inc()
	}
	return err
}

func (in *interceptor) count(m *methodMetrics, begun time.Time, err error) {
	took := time.Since(begun).Seconds()
	if m.requests != nil {
		m.requests.Observe(took)
	}
	if m.handling != nil {
		m.handling.Observe(took)
	}
	if err == nil {
		m.ok.Inc()
		return
	}
	in.metrics.handled.WithLabelValues(m.labels[0], m.labels[1], m.labels[2], status.Code(err).String()).Inc()
}

// panicked turns a panic into an error. Only the one request fails, the node continues, and the log has the
// stack.
func (in *interceptor) panicked(method string, p any) error {
	in.log.Error("panic while serving a request", zap.String("method", method), zap.Any("panic", p),
		zap.ByteString("stack", debug.Stack()))
	return status.Error(codes.Internal, "pontoon: internal error; the server's log has the details")
}

// check validates the metadata that etcd's clients send, and admits the call's connection. It returns the counters for
// the client's API version, unless that is invalid.
func (in *interceptor) check(ctx context.Context, method string) (*versionCounters, error) {
	version := unknownVersion
	if v := metadata.ValueFromIncomingContext(ctx, rpctypes.MetadataClientAPIVersionKey); len(v) > 0 {
		if version = v[0]; !utf8.ValidString(version) {
			return nil, rpctypes.ErrGRPCInvalidClientAPIVersion
		}
	}
	client := in.metrics.versions.of(version)
	if wantsLeader(ctx) && in.svc.cluster.Raft().Leader == 0 {
		return client, rpctypes.ErrGRPCNoLeader
	}
	return client, in.conns.Call(ctx, method)
}
