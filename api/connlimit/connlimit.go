// Package connlimit charges client connections and streams to their users' shares of a node's memory.
//
// A connection belongs to its host until a certificate or a call names its user. So one that finds no memory is served
// provisionally for a moment. It stays if its user can evict a connection of a larger one. Otherwise its calls fail
// with the reason, except for the vital ones: keep-alives, probes, logins and administration.
//
// New connections also cost CPU time, so a saturated node slows down a user that keeps starting clients: see login.go.
package connlimit

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/turns"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	// streamBytes is the memory of an idle stream: its goroutines, contexts and queues.
	streamBytes = 32 << 10
	// grace is how long a provisional connection is served, and how long an evicted stream may take to end.
	grace = 2 * time.Second
	// Provisional connections may add 1/provisionalShare to the memory of the others, within these bounds on their
	// number. Clients reconnect at once, so the upper one also limits the rate of handshakes.
	provisionalShare               = 8
	provisionalMin, provisionalMax = 128, 512
)

const reason = "pontoon: this node has no memory for more connections: " +
	"share connections between clients, connect to another node, or raise --memory-limit"

var (
	errNoConn   = status.Error(codes.ResourceExhausted, reason)
	errNoStream = status.Error(codes.ResourceExhausted, "pontoon: this node has no memory for more streams: "+
		"close unused streams, share them between watchers, connect to another node, or raise --memory-limit")
)

// Limiter admits the connections and streams of a node.
type Limiter struct {
	memory      *budget.Broker
	quotas      *quota.Table
	guard       *guard.Guard
	log         *zap.Logger
	slots       *turns.Slots // for provisional connections
	provisional atomic.Int32
	arrivals    arrivals
}

// New makes a limiter. It logs every rejection, so log must be rate-limited.
func New(memory *budget.Broker, quotas *quota.Table, g *guard.Guard, log *zap.Logger) *Limiter {
	slots := min(max(memory.Most(budget.Connections)/provisionalShare/connBytes, provisionalMin), provisionalMax)
	return &Limiter{
		memory: memory, quotas: quotas, guard: g, log: log, slots: turns.New(int(slots)),
		arrivals: arrivals{refilled: map[string]time.Time{}},
	}
}

// vital reports whether a method is served even to a user that has used up its share.
func vital(method string) bool {
	switch service, _, _ := strings.Cut(strings.TrimPrefix(method, "/"), "/"); service {
	case pb.Auth_ServiceDesc.ServiceName, pb.Cluster_ServiceDesc.ServiceName, pb.Maintenance_ServiceDesc.ServiceName,
		pontoonpb.Admin_ServiceDesc.ServiceName, pontoonpb.Recovery_ServiceDesc.ServiceName, pontoonpb.Usage_ServiceDesc.ServiceName,
		pontoonpb.Namespaces_ServiceDesc.ServiceName, pontoonpb.Tenants_ServiceDesc.ServiceName:
		return true
	}
	return method == pb.Lease_LeaseKeepAlive_FullMethodName || method == healthpb.Health_Check_FullMethodName
}

// Call returns an error if a call's connection is not admitted. It does not block.
func (l *Limiter) Call(ctx context.Context, method string) error {
	if !l.guard.On() && l.provisional.Load() == 0 {
		return nil
	}
	c := connOf(ctx)
	if c == nil || c.settled.Load() {
		return nil
	}
	user, invalid := l.guard.CheckUser(ctx)
	if invalid != nil {
		user = "" // a revoked token must not use up the share or the quota of its user
	}
	if err := c.claim(user); err != nil && !vital(method) {
		return cmp.Or(invalid, err) // the former makes the client log in again, which may admit it
	}
	return nil
}

// JSON is Call for etcd's JSON API, whose calls reach the services over a shared connection.
func (l *Limiter) JSON(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		md := metadata.MD{rpctypes.TokenFieldNameSwagger: r.Header.Values("Authorization")}
		if err := l.Call(metadata.NewIncomingContext(r.Context(), md), ""); err != nil && !vitalPath(r.URL.Path) {
			w.Header().Set("Connection", "close")
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusTooManyRequests)
			_ = json.NewEncoder(w).Encode(map[string]any{"code": status.Code(err), "message": status.Convert(err).Message()})
			return
		}
		h.ServeHTTP(w, r)
	})
}

func vitalPath(path string) bool {
	service, _, _ := strings.Cut(strings.TrimPrefix(path, "/v3/"), "/")
	return service == "auth" || service == "cluster" || service == "maintenance" || path == "/v3/lease/keepalive"
}

// Stream runs the handler of a stream, if there is memory for it. Eviction cancels the stream's context.
func (l *Limiter) Stream(ss grpc.ServerStream, method string, handle func(grpc.ServerStream) error) error {
	party := budget.Party{User: l.guard.User(ss.Context())}
	party.Vital = vital(method) && (party.User != "" || !l.guard.On())
	ctx, cancel := context.WithCancelCause(budget.WithParty(ss.Context(), party))
	defer cancel(nil)
	s := &stream{ServerStream: ss, ctx: ctx}
	defer s.ended.Store(true)
	memory := l.memory.NewHolding(budget.Streams, party, func(int64) {
		cancel(errNoStream)
		time.AfterFunc(grace, s.disconnect)
	})
	defer memory.Close()
	if err := memory.Take(streamBytes); err != nil {
		l.log.Warn("rejected a stream for lack of memory", zap.String("user", party.User), zap.Error(err))
		return errNoStream
	}
	err := handle(s)
	if err != nil && errors.Is(context.Cause(ctx), errNoStream) {
		l.log.Warn("evicted a stream of the user that has the most, for lack of memory", zap.String("user", party.User))
		return errNoStream
	}
	return err
}

type stream struct {
	grpc.ServerStream
	ctx   context.Context
	ended atomic.Bool
}

// Context implements grpc.ServerStream.
func (s *stream) Context() context.Context { return s.ctx }

// disconnect ends a handler that has missed its eviction because it is blocked on the client.
func (s *stream) disconnect() {
	if c := connOf(s.ctx); c != nil && !s.ended.Load() {
		c.evict()
	}
}
