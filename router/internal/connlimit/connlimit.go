// Package connlimit counts client connections and streams against a node's memory.
//
// A connection for which there is no memory is still served for a moment, so that its client learns the reason,
// and so that liveness probes pass.
package connlimit

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/router/internal/sniff"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// connBytes is the memory of an idle connection: buffers, header tables, TLS state and goroutines.
	connBytes = 64 << 10
	// streamBytes is the memory of an idle stream: its goroutines, contexts and queues.
	streamBytes = 32 << 10
	// At most rejectingMax connections above the limit are open, each for rejectingFor. Further ones are closed at once.
	rejectingMax = 128
	rejectingFor = 2 * time.Second
)

const reason = "pontoon: this node has no memory for more connections: " +
	"share connections between clients, connect to another node, or raise --memory-limit"

var errNoStream = status.Error(codes.ResourceExhausted, "pontoon: this node has no memory for more streams: "+
	"close unused streams, share them between watchers, connect to another node, or raise --memory-limit")

// Limiter admits the connections and streams of a node.
type Limiter struct {
	memory    *budget.Broker
	log       *zap.Logger
	rejecting atomic.Int32
}

// New makes a limiter. It logs every rejection, so log must be rate-limited.
func New(memory *budget.Broker, log *zap.Logger) *Limiter { return &Limiter{memory: memory, log: log} }

// Exceeds is the first matcher of a sniff.Mux. It matches the connections for which there is no memory, which
// must go to Reject. The others hold their memory until they are closed.
func (l *Limiter) Exceeds(c *sniff.Conn) bool {
	grant, err := l.memory.TakeOrRefuse(budget.Connections, connBytes)
	if err == nil {
		c.OnClose(grant.Done)
		return false
	}
	l.log.Warn("rejected a client connection for lack of memory", zap.Stringer("remote-addr", c.RemoteAddr()), zap.Error(err))
	open := rejectingFor
	if l.rejecting.Add(1) > rejectingMax {
		open = 0
	}
	timer := time.AfterFunc(open, func() { _ = c.Conn.Close() })
	c.OnClose(func() {
		timer.Stop()
		l.rejecting.Add(-1)
	})
	return true
}

// Reject serves the connections that Exceeds has matched, until the listener is closed. Only the probes and metrics
// of ops succeed.
func (l *Limiter) Reject(conns net.Listener, ops *http.ServeMux) {
	hs := &http.Server{
		Protocols: new(http.Protocols), MaxHeaderBytes: 16 << 10, ErrorLog: log.New(io.Discard, "", 0),
		HTTP2: &http.HTTP2Config{MaxConcurrentStreams: 16, MaxReceiveBufferPerConnection: 64 << 10},
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if _, pattern := ops.Handler(r); pattern != "" {
				w.Header().Set("Connection", "close")
				ops.ServeHTTP(w, r)
				return
			}
			reject(w, r)
		}),
	}
	hs.Protocols.SetHTTP1(true)
	hs.Protocols.SetUnencryptedHTTP2(true) // TLS, if any, is terminated below this server
	defer hs.Close()
	_ = hs.Serve(conns)
}

// reject responds with ResourceExhausted, in gRPC or JSON to match the request.
func reject(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	if strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
		h.Set("Content-Type", "application/grpc")
		h.Set("Grpc-Status", fmt.Sprint(int(codes.ResourceExhausted)))
		h.Set("Grpc-Message", reason)
		return
	}
	h.Set("Connection", "close")
	h.Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusTooManyRequests)
	_ = json.NewEncoder(w).Encode(map[string]any{"code": codes.ResourceExhausted, "message": reason})
}

// Stream is an interceptor that admits streams.
func (l *Limiter) Stream(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	grant, err := l.memory.TakeOrRefuse(budget.Streams, streamBytes)
	if err != nil {
		l.log.Warn("rejected a stream for lack of memory", zap.Error(err))
		return errNoStream
	}
	defer grant.Done()
	return handler(srv, ss)
}
