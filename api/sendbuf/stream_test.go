package sendbuf

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/api/gateway"
	"github.com/pontoon-kv/pontoon/api/grpcserver"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"
)

// eventSource sends each stream the same value a number of times. Like package watch, it takes memory for large ones.
type eventSource struct {
	pb.UnimplementedWatchServer
	memory *budget.Broker
	value  []byte
	events int
	corked bool // all events are one flush
	sent   atomic.Int64
}

func (s *eventSource) Watch(out pb.Watch_WatchServer) error {
	handoff := budget.HandoffOf(out.Context())
	for range s.events {
		if len(s.value) >= CountedBytes {
			handoff.Memory = s.memory.NewResponse(budget.Party{}, handoff, false)
			handoff.Memory.Add(budget.Footprint{Private: int64(handoff.Copies * len(s.value)), Shared: [][]byte{s.value}})
		}
		handoff.More = s.corked && int(s.sent.Load()) < s.events-1
		err := out.Send(&pb.WatchResponse{Events: []*mvccpb.Event{{Kv: &mvccpb.KeyValue{Value: s.value}}}})
		handoff.Memory.Release()
		if err != nil {
			return err
		}
		s.sent.Add(1)
	}
	<-out.Context().Done()
	return nil
}

type streamServer interface {
	grpc.ServiceRegistrar
	Serve(net.Listener) error
	Stop()
}

func newStreamServer(u *Tracker, grpcGo bool) streamServer {
	intercept := u.Stream(func(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, h grpc.StreamHandler) error {
		return h(srv, ss)
	})
	if grpcGo {
		return grpc.NewServer(grpc.Creds(u.GRPCGoCredentials(insecure.NewCredentials())),
			grpc.StreamInterceptor(intercept), grpc.ForceServerCodecV2(NewCodec()))
	}
	return grpcserver.New(grpcserver.Config{
		Credentials: u.Credentials(insecure.NewCredentials()), Stream: intercept, Codec: NewCodec(), MaxRequestBytes: mib,
		StreamWindow: mib, ConnWindow: mib,
	})
}

// serveEvents serves a source on the returned loopback, until the test ends.
func serveEvents(t *testing.T, u *Tracker, source *eventSource, grpcGo, forGateway bool) *grpc.ClientConn {
	source.memory = u.budget
	server := newStreamServer(u, grpcGo)
	pb.RegisterWatchServer(server, source)
	loop, err := gateway.NewLoopback(nil, grpc.WithStreamInterceptor(u.TranslatedStream))
	if err != nil {
		t.Fatal(err)
	}
	var l net.Listener = loop.Pipe
	if forGateway {
		l = Loopback(l)
	}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() {
		loop.Close()
		server.Stop()
	})
	return loop.Conn
}

// counted returns the memory of watches, once everything is blocked.
func counted(u *Tracker) int64 {
	synctest.Wait()
	return u.budget.Granted(budget.Watches)
}

func TestSharedValueCountsOnce(t *testing.T) {
	for _, grpcGo := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			u := newTestTracker(budget.New(testLimit))
			client := pb.NewWatchClient(serveEvents(t, u, &eventSource{value: make([]byte, mib), events: 1}, grpcGo, false))
			var streams []pb.Watch_WatchClient
			for range 50 {
				s, err := client.Watch(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				streams = append(streams, s)
			}
			for _, s := range streams {
				if bytes := counted(u); bytes != mib {
					t.Fatalf("grpc-go %v: %d bytes are counted for one unread value of %d", grpcGo, bytes, mib)
				}
				if resp, err := s.Recv(); err != nil || len(resp.Events[0].Kv.Value) != mib {
					t.Fatalf("grpc-go %v: the event is wrong: %v", grpcGo, err)
				}
			}
			if bytes := counted(u); bytes != 0 {
				t.Errorf("grpc-go %v: %d bytes are counted after all clients have read", grpcGo, bytes)
			}
		})
	}
}

func TestSmallMessagesCountInBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newTestTracker(budget.New(testLimit))
		conn := serveEvents(t, u, &eventSource{value: make([]byte, 500), events: 1000}, true, false)
		ctx, cancel := context.WithCancel(t.Context())
		if _, err := pb.NewWatchClient(conn).Watch(ctx); err != nil {
			t.Fatal(err)
		}
		if bytes := counted(u); bytes < 64<<10 || bytes > 128<<10 {
			t.Errorf("%d bytes are counted for the 64 KiB that grpc-go queues", bytes)
		}
		cancel()
		if bytes := counted(u); bytes != 0 {
			t.Errorf("%d bytes are counted after the stream has ended", bytes)
		}
	})
}

// countingListener counts the writes to its connections.
type countingListener struct {
	net.Listener
	writes *atomic.Int64
}

type countingConn struct {
	net.Conn
	writes *atomic.Int64
}

func (l countingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return countingConn{conn, l.writes}, err
}

func (c countingConn) Write(b []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(b)
}

// The messages of a flush share a write, and all of them arrive, even if they exceed the client's window.
func TestMessagesOfFlushShareWrite(t *testing.T) {
	for _, events := range []int{100, 2000} {
		synctest.Test(t, func(t *testing.T) {
			u := newTestTracker(budget.New(testLimit))
			server, l := newStreamServer(u, false), bufconn.Listen(mib)
			pb.RegisterWatchServer(server, &eventSource{value: make([]byte, 100), events: events, corked: true})
			var writes atomic.Int64
			go func() { _ = server.Serve(countingListener{l, &writes}) }()
			defer time.Sleep(time.Minute) // for the paced reads
			defer server.Stop()
			s, err := dialPaced(t, l, fastLink).Watch(t.Context())
			for i := 0; i < events && err == nil; i++ {
				_, err = s.Recv()
			}
			if err != nil {
				t.Fatal(err)
			}
			if events == 100 && writes.Load() > 5 { // the others belong to the handshake
				t.Errorf("%d messages took %d writes", events, writes.Load())
			}
		})
	}
}

// pausedWriter is an HTTP client that reads nothing until resume is closed.
type pausedWriter struct {
	*httptest.ResponseRecorder
	resume chan struct{}
}

func (w pausedWriter) Write(b []byte) (int, error) {
	<-w.resume
	return w.ResponseRecorder.Write(b)
}

// A JSON watch holds one large message, or one batch of small ones, and that is charged to its own request.
func TestJSONStreamCountsUntilWritten(t *testing.T) {
	for _, c := range []struct {
		valueBytes, events int
		min, max           int64
	}{
		{valueBytes: mib, events: 3, min: jsonCopies * mib, max: (jsonCopies + 1) * mib},
		{valueBytes: 500, events: 200, min: CountedBytes, max: 2 * CountedBytes},
	} {
		synctest.Test(t, func(t *testing.T) {
			u := newTestTracker(budget.New(testLimit))
			source := &eventSource{value: make([]byte, c.valueBytes), events: c.events}
			json, err := gateway.NewJSON(serveEvents(t, u, source, true, true))
			if err != nil {
				t.Fatal(err)
			}
			w := pausedWriter{httptest.NewRecorder(), make(chan struct{})}
			request := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/v3/watch", strings.NewReader("{}"))
			go u.Known(json).ServeHTTP(w, request)
			if bytes := counted(u); bytes < c.min || bytes > c.max {
				t.Errorf("%d bytes are counted for unread values of %d, want %d to %d", bytes, c.valueBytes, c.min, c.max)
			}
			if clients := u.Clients(); len(clients) != 1 || clients[0].Address != request.RemoteAddr {
				t.Errorf("the bytes are charged to %v, want %s", clients, request.RemoteAddr)
			}
			close(w.resume)
			if bytes := counted(u); bytes != 0 || source.sent.Load() != int64(c.events) {
				t.Errorf("%d bytes are counted after %d of %d events", bytes, source.sent.Load(), c.events)
			}
		})
	}
}
